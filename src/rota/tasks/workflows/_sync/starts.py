# Generated from _async/starts.py by tools/generate.py. Do not edit.
"""Recording where and when work began, so that a repair can tell what is safe. No run acts on these marks.

Marking every step would double a workflow's writes. So a step is marked only if a repair may need to know of it: if it
may be a cleanup, if it fails, or if it begins on the job's last attempt, which a crash or a timeout can end unseen.
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Sequence
from contextlib import suppress

from rota.errors import EngineBusy
from rota.model import rules
from rota.model.checkpoints import CUSTOM_CODEC, NO_VALUE, Start, call_of
from rota.tasks.workflows._sync import storage
from rota.tasks.workflows.run import Run


def identify_call(run: Run, keys: Sequence[str]) -> str:
    """Return the `Start.call` of parallel steps. It stays the same if a deployment adds or removes one of them."""
    for key in keys:
        started = run.stored.get(f"started:{key}")
        if call := call_of(run.stored.get(key, "")) or (started and Start.decode(started).call):
            return call
    return f"{zlib.crc32(min(keys).encode()):x}"  # A name is used once in a run, so any of them identifies the call.


def mark(run: Run, key: str) -> None:
    """Record that a step, loop or gather has begun, unless that is stored."""
    for name, value in _missing_marks(run, key).items():
        storage.offer(run, name, value)


def is_due_before(run: Run, key: str) -> bool:
    """Return whether to mark a step or loop before it is called. Mark a cleanup again once it has returned."""
    claim = run.job.claim
    is_needed = run.start.may_be_cleanup or rules.is_exhausted(claim.attempts, claim.max_attempts)
    return is_needed and bool(_missing_marks(run, key))


def mark_if_cleanup(run: Run, key: str) -> None:
    """Mark work that may be a cleanup. A step needs this once it has returned, if its first mark was skipped."""
    if run.start.may_be_cleanup:
        mark(run, key)


def mark_if_possible(run: Run, key: str) -> None:
    """Like `mark`, unless the task keeps the store from writing."""
    _offer_if_possible(run, _missing_marks(run, key))


def mark_receipt(run: Run, key: str) -> None:
    """Record that the workflow has reached a signal that was sent ahead of its wait."""
    _offer_if_possible(run, {f"deadline:{key}": str(run.now())})


def _missing_marks(run: Run, key: str) -> dict[str, str]:
    # An operator may record this step by hand, and a job from an older producer does not show that it has a codec.
    codec = {} if run.job.context.session.codec is None else {CUSTOM_CODEC: NO_VALUE}
    marks = codec | {f"started:{key}": json.dumps(run.start)}
    return {name: value for name, value in marks.items() if name not in run.stored}


def _offer_if_possible(run: Run, marks: dict[str, str]) -> None:
    """Store marks without waiting for the job itself.

    A task can hold SQLite's write lock when it reaches a step, and release it only in that step. Rota knows that of a
    participant's session, but of another connection it learns only by timing out. A repair asks about a missing mark.
    """
    if not marks or any(each.holds_store_lock(run.job) for each in run.participants):
        return
    with suppress(EngineBusy):
        for name, value in marks.items():
            storage.offer(run, name, value, wait_for_lock=False)
