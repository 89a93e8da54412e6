"""Printing lists of jobs, whose payloads can be far larger than what a table shows of them."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from itertools import islice
from operator import itemgetter

import rota
from rota.cli import output
from rota.cli.context import CliContext
from rota.client._sync import paging
from rota.client.bound_queue import BoundQueue
from rota.client.options import cursor
from rota.client.selection import Selection
from rota.records import JobRecord

type ToRow = Callable[[JobRecord], output.Row]
type _Entry = tuple[int, output.Row]


def print_page(
    ctx: CliContext,
    queues: Iterable[rota.Queue],
    selection: Selection,
    to_row: ToRow,
    *,
    limit: int,
    after: int | None,
    newest_first: bool,
    empty: str,
) -> list[int]:
    """Print the first selected jobs of these queues, however far the search has to go, and return their IDs."""
    selection = replace(selection, limit=limit + 1)  # The extra job shows whether there is another page.

    def read(queue: BoundQueue) -> Iterable[_Entry]:
        pages = paging.select(queue, selection, after=cursor(after), newest_first=newest_first)
        return _to_entries(ctx, (queue.record(row) for rows in pages for row in rows), to_row)

    entries = heapq.merge(*(read(queue.context) for queue in queues), key=itemgetter(0), reverse=newest_first)
    ids = _print(ctx, islice(entries, limit), empty)
    if ids and any(entries):
        ctx.print_next_page("--after", ids[-1])
    return ids


def print_upcoming(ctx: CliContext, queues: Iterable[rota.Queue], to_row: ToRow, *, limit: int) -> None:
    """Print the jobs that each queue would deliver next."""
    jobs = (job for queue in queues for job in paging.peek(queue.context, limit))
    _print(ctx, _to_entries(ctx, jobs, to_row), "No jobs are ready.")


def _to_entries(ctx: CliContext, jobs: Iterable[JobRecord], to_row: ToRow) -> Iterable[_Entry]:
    """Read jobs only as they are printed for JSON. For a table, read them now and keep just what it shows."""
    if ctx.json:
        return ((job.id, output.record_fields(job)) for job in jobs)
    return [(job.id, output.shorten(to_row(job))) for job in jobs]


def _print(ctx: CliContext, entries: Iterable[_Entry], empty: str) -> list[int]:
    ids = []

    def rows() -> Iterator[output.Row]:
        for job_id, row in entries:
            ids.append(job_id)
            yield row

    if ctx.json:
        output.print_json_list(rows())
    else:
        ctx.print_list(list(rows()), lambda row: row, empty=empty)
    return ids
