"""Erasing a tenant: everything that the store keeps for one group, in every queue."""

from __future__ import annotations

import re
from collections import defaultdict
from itertools import groupby

from rota.client._async import deletion, paging, runtime, workflows
from rota.client._async.descendants import find_descendants
from rota.client._async.schedules import AsyncSchedules
from rota.client.bound_queue import BoundQueue
from rota.client.open_store import OpenStore
from rota.client.selection import Selection
from rota.engines.base.bulk import in_chunks
from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown
from rota.model import rules
from rota.model.rows import RowFilter, State
from rota.records import ErasureResult, Schedule
from rota.utils.formatting import pluralize

# A job can change its state during a pass, and deleting one can enqueue a callback. A producer can go on forever.
_MAX_PASSES = 3
_MAX_NAMED = 5


async def erase_group(session: OpenStore, group: str) -> ErasureResult:
    """Erase a group. Every step can be repeated, so a second call finishes an interrupted one."""
    engine = session.autocommit().runner
    schedules = await list_schedules(session)
    own = [schedule for schedule in schedules if schedule.item.group == group]
    ids: list[int] = []
    along: set[int] = set()
    try:
        # First stop whatever would add to the group, or start its jobs.
        for schedule in own:
            await AsyncSchedules(session).delete(schedule.name)
        queues = await _known_queues(session)
        for queue in queues:
            await runtime.call(engine, queue.engine.pause, group, "being erased", None)
            await runtime.call(engine, queue.engine.forget_group, group)
        for _ in range(_MAX_PASSES):
            count = len(ids)
            for queue in queues:
                ids += await _delete_jobs(queue, group, along)
            # Twice, because the children that it deletes leave their streams and logs behind, in any queue.
            for queue in queues * 2:
                await workflows.clean_up(queue)
            if len(ids) == count:
                break
        for queue in queues:
            if await runtime.call(engine, queue.engine.overrides, group):
                await runtime.call(engine, queue.engine.configure_group, group, {"max_running": None, "rate": None})
            await runtime.call(engine, queue.engine.resume, group)
            await runtime.call(engine, queue.engine.forget_group, group)
        session.notifier.wake_all()
        remaining = [job for queue in await _known_queues(session) for job in await _list_ids(queue, group)]
        left = await _describe_left(session, group, len(remaining), schedules)
    except (EngineBusy, EngineUnavailable, OutcomeUnknown) as error:
        raise OutcomeUnknown(
            f"the erasure of group {group!r} was interrupted by a failure of the store: some of its data may be left, "
            "and the group may stay paused until you repeat it"
        ) from error
    return ErasureResult(sorted(ids), sorted(along - set(ids)), [schedule.name for schedule in own], remaining, left)


async def list_schedules(session: OpenStore) -> list[Schedule]:
    """Return all of a store's schedules."""
    found: list[Schedule] = []
    while page := await AsyncSchedules(session).list(after=found[-1].name if found else None):
        found += page
    return found


async def _known_queues(session: OpenStore) -> list[BoundQueue]:
    names = await runtime.call(session.engine, session.engine.known_queues)
    return [BoundQueue(session, name) for name in names if name != rules.BINDINGS_QUEUE]


async def _delete_jobs(queue: BoundQueue, group: str, along: set[int]) -> list[int]:
    """Delete a group's jobs that are not running. Return their IDs, and add their descendants' to `along`."""
    session, deleted = queue.session, []
    async for jobs in paging.select(
        queue, Selection(queue.name, RowFilter(group=group)), newest_first=True, brief=True
    ):
        by_state = defaultdict[State, list[int]](list)
        for job in reversed(jobs):
            if not rules.has_valid_lease(job, session.engine.now()):
                by_state[job.state].append(job.id)
        for state, ids in by_state.items():
            below = await find_descendants(queue, ids, "erase")
            # `clean_up` would keep the dead ones. Only their ancestors lead to them, so the deepest go first.
            dead = [(name, job.id) for found in below.values() for name, job in reversed(found) if job.state == "dead"]
            for name, run in groupby(dead, key=lambda job: job[0]):
                for chunk in in_chunks([job_id for _, job_id in run]):
                    await deletion.delete_jobs(BoundQueue(session, name), RowFilter("dead"), sorted(chunk))
            gone = await deletion.delete_jobs(queue, RowFilter(state), ids)
            along.update(job.id for parent in gone for _, job in below.get(parent, ()))
            deleted += gone
    return deleted


async def _list_ids(queue: BoundQueue, group: str) -> list[int]:
    chunks = paging.select(queue, Selection(queue.name, RowFilter(group=group)), newest_first=True, brief=True)
    return sorted([job.id async for jobs in chunks for job in jobs])


async def _describe_left(session: OpenStore, group: str, jobs: int, schedules: list[Schedule]) -> list[str]:
    left = []
    if jobs:
        left.append(f"{pluralize(jobs, 'job')} still running or enqueued meanwhile: erase the group again afterwards")
    if declared := [each.name for each in schedules if each.item.group == group and each.declared]:
        left.append(f"the app.schedule() calls of {_list(declared)}, which the next worker to start stores again")
    # These belong to no group, and may serve other tenants too.
    mentions = re.compile(rf"(?<![^\W_]){re.escape(group)}(?![^\W_])").search
    if named := [each.name for each in schedules if each.item.group != group and mentions(each.name)]:
        left.append(f"schedules outside the group that are named after it: {_list(named)}")
    if named := sorted(filter(mentions, await _batch_names(session))):
        left.append(f"the names of batches, which are kept for a week after they finish: {_list(named)}")
    return [*left, "the audit log", "the database's own logs, free pages and backups"]


async def _batch_names(session: OpenStore) -> set[str]:
    names: set[str] = set()
    before = None
    while page := await runtime.call(session.engine, session.engine.batches.find, None, rules.CHUNK_SIZE, before):
        names.update(batch.name for batch in page if batch.name)
        before = page[-1].id
    return names


def _list(names: list[str]) -> str:
    return ", ".join(map(repr, names[:_MAX_NAMED])) + (" and others" if names[_MAX_NAMED:] else "")
