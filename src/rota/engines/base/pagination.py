"""Reads long tables in pages, for both SQL engines."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from rota.engines.base.statements import Statement, Steps


class Page(NamedTuple):
    """How the rows of one kind are read.

    The values of the statement are the place after which the page begins, those that it takes, and the limit. Its rows
    begin with their place.
    """

    first: tuple[Any, ...]
    """A place before all others."""
    takes: tuple[str, ...]
    statement: Statement


def read_page(
    page: Page, after: Sequence[Any] | None, values: Mapping[str, Any], limit: int
) -> Steps[tuple[list[Sequence[Any]], Sequence[Any] | None]]:
    """Return the next rows without their places, and where the next page begins, or ``None`` at the end."""
    rows = yield page.statement, (*(after or page.first), *[values[name] for name in page.takes], limit)
    size = len(page.first)
    return [row[size:] for row in rows], rows[-1][:size] if len(rows) == limit else None
