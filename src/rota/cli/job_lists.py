"""Printing lists of jobs, whose payloads can be far larger than what a table shows of them."""

from __future__ import annotations

import heapq
from collections.abc import Callable, Iterable
from dataclasses import replace

import rota
from rota.cli import output
from rota.cli.context import CliContext
from rota.client._sync import paging
from rota.client.options import cursor
from rota.client.selection import Selection
from rota.records import JobRecord

type ToRow = Callable[[JobRecord], output.Row]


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
    jobs = (
        queue.context.record(row)
        for queue in queues
        for rows in paging.select(queue.context, selection, after=cursor(after), newest_first=newest_first)
        for row in rows
    )
    first = heapq.nlargest if newest_first else heapq.nsmallest
    found = first(limit + 1, ((job.id, _entry(ctx, job, to_row)) for job in jobs), key=lambda pair: pair[0])
    _print(ctx, [entry for _, entry in found[:limit]], empty)
    if len(found) > limit:
        ctx.print_next_page("--after", found[limit - 1][0])
    return [job_id for job_id, _ in found[:limit]]


def print_upcoming(ctx: CliContext, queues: Iterable[rota.Queue], to_row: ToRow, *, limit: int) -> None:
    """Print the jobs that each queue would deliver next."""
    jobs = (queue.context.record(row) for queue in queues for row in queue.context.engine.peek(limit))
    _print(ctx, [_entry(ctx, job, to_row) for job in jobs], "No jobs are ready.")


def _entry(ctx: CliContext, job: JobRecord, to_row: ToRow) -> output.Row:
    """Keep no more of a job than will be printed."""
    return output.record_fields(job) if ctx.json else output.shorten(to_row(job))


def _print(ctx: CliContext, entries: list[output.Row], empty: str) -> None:
    ctx.print_list(entries, lambda row: row, empty=empty)
