"""Limiting a page by bytes, since a count that suits small jobs would fill the memory with large ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter

from rota.model.rows import JobRow
from rota.model.rules.constants import PAGE_BYTES
from rota.utils.units import utf8_size

SIZED_FIELDS = "payload", "headers", "last_error", "failures", "progress", "result"
"""The fields of a job that can be large."""

_sized_values = attrgetter(*SIZED_FIELDS)


def text_size(values: Iterable[object]) -> int:
    """Return the total size in bytes of the strings among `values`."""
    return sum([utf8_size(value) for value in values if isinstance(value, str)])


def job_size(job: JobRow) -> int:
    """Return how many bytes a job counts for in a page."""
    return text_size(_sized_values(job))


def take_page[T](items: Iterable[T], size: Callable[[T], int], max_bytes: int = PAGE_BYTES) -> tuple[list[T], bool]:
    """Take items until they total `max_bytes`, and tell whether they do. The first is taken however large it is."""
    page, total = [], 0
    for item in items:
        page.append(item)
        total += size(item)
        if total >= max_bytes:
            return page, True
    return page, False
