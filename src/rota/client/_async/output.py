"""Storing and reading the output of jobs. `rota.model.output` describes the format."""

from __future__ import annotations

import itertools
from collections.abc import AsyncIterator, Sequence
from typing import Any

from rota.client._async import runtime
from rota.client.bound_queue import BoundQueue
from rota.client.open_store import POLL_INTERVAL
from rota.client.transactions import Tx
from rota.errors import MissingJob, PayloadError
from rota.model.output import HEAD, IDS_PER_CHUNK, Head, Output, chunk_name
from rota.records import StreamEntry
from rota.serialization import tags
from rota.serialization.codecs import decode_or_error

_MIN_PAGE_SIZE, _MAX_PAGE_SIZE = 2, 256
_MIN_POLL_INTERVAL = 0.02


async def resume(context: BoundQueue, output: Output) -> None:
    """Find out, once, where the output of a job's earlier runs ends."""
    if not output.is_resumed:
        (head,) = await runtime.call(context.session.engine, context.engine.checkpoint_values, output.claim.id, [HEAD])
        output.resume(Head.decode(head))


async def flush(context: BoundQueue, outputs: Sequence[Output], tx: Tx = None, *, skip_locked: bool = False) -> None:
    """Store the output of running jobs in one call. A transaction may roll back, so its rows stay unsaved."""
    scope = context.session.write_target(tx, runtime.IS_ASYNC)
    for output in outputs:
        await resume(context, output)
    rows = {output: output.unsaved_rows() for output in outputs}
    if all_rows := list(itertools.chain(*rows.values())):
        skipped = await runtime.call(scope.runner, scope.bind(context.engine).save_output, all_rows, skip_locked)
        scope.wake(*(output.claim.id for output in outputs))
        for output, saved in rows.items():
            if tx is None and output.claim.id not in skipped:
                output.record_saved(saved)


async def stream(context: BoundQueue, job_id: int, after: int) -> AsyncIterator[StreamEntry]:
    """Yield a job's entries from the first with an ID above `after`, until the job has finished."""
    session = context.session
    # Poll quickly at first: wake-ups are lost while the listener is still connecting.
    next_chunk, interval = after // IDS_PER_CHUNK, _MIN_POLL_INTERVAL
    with session.notifier.waiting(runtime.Waiter(job_id)) as waiter:
        while True:
            waiter.clear()
            session.check_open()
            # The job is read first, so a finished job's chunks are complete.
            job = await runtime.call(session.engine, context.engine.watch, job_id)
            if job is None:
                raise MissingJob.of(job_id)
            async for run, values, _ in _read_chunks(context, job_id, next_chunk):
                for entry_id, value in enumerate(values, next_chunk * IDS_PER_CHUNK + 1):
                    if entry_id > after:
                        yield StreamEntry(entry_id, run, tags.untag(value))
                next_chunk += 1
            if job.state == "dead":
                raise context.job_dead(context.record(job))
            if job.state == "done":
                return
            await waiter.wait(interval)
            interval = min(2 * interval, POLL_INTERVAL)


async def read_log(context: BoundQueue, job_id: int) -> list[str]:
    """Return the log lines of all of a job's runs."""
    context.session.check_open()
    log: list[str] = []
    try:
        async for _, _, lines in _read_chunks(context, job_id, 0):
            log += lines
    except PayloadError as error:
        log.append(f"[{error}]")
    return log


async def _read_chunks(context: BoundQueue, job_id: int, start: int) -> AsyncIterator[tuple[int, Any, Any]]:
    """Yield the chunks from a number on. Reading them by name keeps the cost independent of the earlier ones."""
    session, size = context.session, _MIN_PAGE_SIZE
    while True:
        names = [chunk_name(number) for number in range(start, start + size)]
        for text in await runtime.call(session.engine, context.engine.checkpoint_values, job_id, names):
            if text is None:
                return
            match decode_or_error(session.checkpoint_codec, text):
                case [int(run), list(values), list(lines)]:
                    yield run, values, lines
                case _:
                    raise PayloadError(f"the output of job {job_id} cannot be decoded: use the workers' codec")
        start, size = start + size, min(4 * size, _MAX_PAGE_SIZE)
