"""The geometry of stacked bar charts, which `templates/charts.html` renders as SVG."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

_HEIGHT = 100
_MIN_BAR_HEIGHT = 2  # Keeps a single failure visible among thousands of successes.


class BarChart(NamedTuple):
    """An SVG path for each layer, in a view box with one unit of width per bar."""

    paths: dict[str, str]
    width: int
    height: int
    maximum: float
    """The value at the top of the y-axis."""


def bar_chart(layers: Mapping[str, Sequence[float | None]]) -> BarChart:
    """Stack layers of equal length, with the first at the bottom. `None` leaves a gap."""
    columns = list(zip(*layers.values(), strict=True))
    maximum = _axis_maximum(max(sum(filter(None, column)) for column in columns))
    paths = dict.fromkeys(layers, "")
    for x, column in enumerate(columns):
        y = _HEIGHT
        for name, value in zip(layers, column, strict=True):
            if value:
                height = min(max(round(_HEIGHT * value / maximum), _MIN_BAR_HEIGHT), y)
                paths[name] += f"M{x}.5 {y}v-{height}"
                y -= height
    return BarChart(paths, len(columns), _HEIGHT, maximum)


def _axis_maximum(peak: float) -> float:
    """Round up to a number whose half also makes a tidy axis label."""
    magnitude = 10.0 ** math.floor(math.log10(peak)) if peak else 1
    return next((step * magnitude for step in (2, 4, 6, 8) if step * magnitude >= peak), 10 * magnitude)
