"""The geometry of a DAG's drawing, in pixels. It is SVG, because the content security policy forbids inline styles."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from rota.admin.dags import PlacedNode
from rota.admin.status import Tone

NODE_WIDTH, NODE_HEIGHT = 150, 46
_COLUMN_GAP, _ROW_GAP, _MARGIN = 48, 14, 8
_MAX_EDGES = 2_000  # More would be a solid block, and 250 nodes can have 31,125.


class Drawing(NamedTuple):
    """A DAG, from left to right."""

    width: int
    height: int
    boxes: list[tuple[PlacedNode, int, int]]
    """Each node with its top left corner."""
    edges: str | None
    """The data of one path, or `None` if there are too many edges."""
    counts: Counter[tuple[str, Tone]]
    """The number of nodes in each state."""


def draw(nodes: Sequence[PlacedNode]) -> Drawing:
    """Give each layer a column."""
    corners = {
        node.name: (
            _MARGIN + node.layer * (NODE_WIDTH + _COLUMN_GAP),
            _MARGIN + node.position * (NODE_HEIGHT + _ROW_GAP),
        )
        for node in nodes
    }
    pairs = [(corners[other], corners[node.name]) for node in nodes for other in node.needs]
    return Drawing(
        max((x for x, _ in corners.values()), default=0) + NODE_WIDTH + _MARGIN,
        max((y for _, y in corners.values()), default=0) + NODE_HEIGHT + _ROW_GAP,
        [(node, *corners[node.name]) for node in nodes],
        "".join(_edge(*source, *target) for source, target in pairs) if len(pairs) <= _MAX_EDGES else None,
        Counter((node.state, node.tone) for node in nodes),
    )


def _edge(x: int, y: int, end_x: int, end_y: int) -> str:
    x, y, end_y, bend = x + NODE_WIDTH, y + NODE_HEIGHT // 2, end_y + NODE_HEIGHT // 2, _COLUMN_GAP // 2
    path = f"M{x} {y}"
    if end_x - x > _COLUMN_GAP:  # Pass between the rows. Behind a node, the edge would seem to end there.
        drop = (NODE_HEIGHT + _ROW_GAP) // 2
        path += f"c{bend} 0 {bend} {drop} {_COLUMN_GAP} {drop}H{end_x - _COLUMN_GAP}"
        y += drop
    return f"{path}c{bend} 0 {bend} {end_y - y} {_COLUMN_GAP} {end_y - y}m-5 -4l5 4l-5 4"
