"""Limiting a page by bytes, since a count that suits small jobs would fill the memory with large ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter

from rota.model.rows import JobRow
from rota.model.rules.constants import PAGE_BYTES

SIZED_FIELDS = "payload", "headers", "last_error", "failures", "progress", "result"
"""The fields of a job that can be large."""

_sized_values = attrgetter(*SIZED_FIELDS)


def text_size(values: Iterable[object]) -> int:
    """Return the total size in bytes of the strings among `values`."""
    texts = [value for value in values if isinstance(value, str)]
    return sum([len(text if text.isascii() else text.encode(errors="surrogatepass")) for text in texts])


def job_size(job: JobRow) -> int:
    """Return how many bytes a job counts for in a page."""
    return text_size(_sized_values(job))


def take_page[T](items: Iterable[T], size: Callable[[T], int]) -> tuple[list[T], bool]:
    """Take items until they total `PAGE_BYTES`, and tell whether they do. The first is taken however large it is."""
    page, total = [], 0
    for item in items:
        page.append(item)
        total += size(item)
        if total >= PAGE_BYTES:
            return page, True
    return page, False


def is_full_page(jobs: Iterable[JobRow]) -> bool:
    """Return whether the size of these jobs ends a page."""
    return sum(map(job_size, jobs)) >= PAGE_BYTES
