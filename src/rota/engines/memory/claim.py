"""Hands out jobs from the front of the line (section L, Q3, Q4)."""

from __future__ import annotations

from itertools import islice
from time import time_ns
from typing import TYPE_CHECKING, Any

from rota.core import rules
from rota.core.clock import wall_clock
from rota.core.models import Claim
from rota.engines.base.interrupts import wait_for
from rota.engines.memory.data import patience
from rota.engines.memory.jobs import HOLDS_PLACE, Group, Job
from rota.engines.memory.line import Line

if TYPE_CHECKING:
    from rota.engines.memory.queue import MemoryQueue

new_tuple = tuple.__new__


def claim(queue: MemoryQueue, worker_id: str, n: int, visibility: int | None, min_priority: int | None) -> list[Claim]:
    """Hand out up to ``n`` jobs. This is ``MemoryQueue.claim``.

    It runs as ``Data.run`` runs the other operations, but calls few functions, because each call costs as much as a
    tenth of a claim. Most claims need no steps in ``undo``: all are committed by the assignment of ``last_token``.
    """
    while True:
        data = queue.engine.data
        line = queue.line or queue.join()
        lock = data.lock
        if not lock.acquire(False):
            wait_for(lock, patience())
        try:
            now = time_ns() // 1000 if data.now is wall_clock else data.now()
            if data.changing is None and line.latest <= now <= line.quiet_until and not line.exhausted:
                data.changing = line
                line.latest = now
                claims: list[Claim] = []
                if line.suspensions and line.suspension(None, now):
                    n = 0
                while n > 0:
                    level = line.only_level
                    if level is None or level.early or min_priority is not None:
                        member = line.pop_first(min_priority)
                        if member is None:
                            break
                    elif level.in_order:
                        # ``pop_first`` in the usual case.
                        entry = level.in_order.popleft()
                        member = entry[2]
                        if member.entry is not entry:
                            continue
                        member.entry = None
                    else:
                        break
                    if type(member) is Group:
                        group: Any = member
                        name = group.name
                        if group.early:
                            job: Job = group.pop()
                        else:
                            # ``pop`` in the usual case.
                            job = group.first
                            group.first = after = job.next
                            if after is None:
                                group.last = None
                            else:
                                after.previous = job.next = None
                    else:
                        job = member
                        group = name = None
                    if job.is_special:
                        prepare_special(line, job)
                    lasts, max_attempts, backoff, _, _ = job.stamp
                    if visibility is not None:
                        lasts = visibility
                    number = job.id
                    token = next(line.numbers)
                    deadline = now + lasts
                    # In the order of the fields, because ``Claim(id=…)`` takes four times as long.
                    fields = (
                        number,
                        token,
                        name,
                        job.name,
                        job.payload,
                        job.headers,
                        job.priority,
                        job.attempts + 1,
                        max_attempts,
                        job.releases,
                        job.run_at,
                        job.enqueued_at,
                        job.expires_at,
                        worker_id,
                        now,
                        deadline,
                        job.last_error,
                        lasts,
                        backoff,
                    )
                    job.claim = new = new_tuple(Claim, fields)
                    job.entry = HOLDS_PLACE
                    claims.append(new)
                    line.new_claims.append(number)
                    if deadline < line.first_deadline:
                        line.note_deadline(deadline)
                    if group is not None:
                        if line.transport:
                            group.running = 1
                            group.claimed_at = now
                            group.token = token
                        else:
                            group.begin_claim(job.priority, now, token)
                            if group.running < line.limit:
                                line.arrange(group, now)
                    n -= 1
                if claims:
                    line.last_token = token
                    if token > line.next_tidying:
                        line.find_new_claims()
                if data.undo.steps:
                    data.undo.steps.clear()
                data.changing = None
                return claims
        finally:
            lock.release()
        # Otherwise ``wait_for`` would take this function for an operation that has the lock.
        del lock
        data.run(line, bury_exhausted)


def bury_exhausted(line: Line, now: int) -> None:
    """Bury up to 1,000 lapsed jobs without attempts (Q4, C8)."""
    for number in sorted(islice(line.exhausted, rules.CLEANUP_LIMIT)):
        line.bury(line.exhausted[number], rules.MAX_ATTEMPTS, now)


def prepare_special(line: Line, job: Job) -> None:
    """Forget what only a job has that was claimed before, or that has a key."""
    line.undo.note(setattr, line, "last_token", line.last_token)
    job.note(line.undo)
    if job.claim is not None:
        # It has lapsed, and its attempt counts.
        line.remove_claim(job)
        job.attempts, job.claim = job.claim.attempts, None
    if job.key is not None and job.key_until is None:
        # The key was taken until the first claim (Q15).
        line.keys.free(job)
        job.key = None
