"""The harm that running a workflow again may do, which the operator has to rule out."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from rota.model.checkpoints import CANCEL, describe, finished_work, owner_of
from rota.model.history import History


class Rewind(NamedTuple):
    """How a repair divides a workflow's keys. Each list has the order of the history."""

    named: set[str]
    """The keys that the operator has chosen."""
    before: list[str]
    """Those that the workflow had passed when it reached the first of these."""
    kept: list[str]
    """Those that keep their outcome: the ones before, parallel siblings, and signals."""
    repeated: list[str]


def of_rewind(history: History, rewind: Rewind) -> Iterator[str]:
    """Yield each doubt as a clause that names the danger, and the safe alternative if there is one."""
    finished = set(finished_work(history.stored))
    held = [key for key in rewind.kept if key in finished]
    # A compensation does not say what it undoes, so any earlier work may be affected.
    if held and (cleanups := _forgotten_cleanups(history, rewind.repeated, finished)):
        # Naming one step of a call would keep its siblings' values and failures.
        more = ". If that is a parallel step, name all the steps of its call" if any(map(history.call, held)) else ""
        yield (
            f"{describe(cleanups)} may have undone {describe(held)}, which would not run again: start from the first "
            f"step that was undone{more}"
        )
    if signals := _possible_answers(history, rewind):
        yield (
            f"the value of {describe(signals)} would be used again, although it may answer work that is repeated: to "
            f"wait for a new value, also run the job again from {signals[0]!r}"
        )
    others = [key for key in rewind.repeated if key in finished and key not in rewind.named]
    if others and any(history.call(key) is None for key in rewind.repeated):
        yield (
            f"{describe(others)} would run again too, and may include a parallel step or a compensation: an older "
            "release or an operator stored some of these steps without recording that"
        )


def of_redrive(history: History) -> str | None:
    """Return the danger of redriving a job that has finished a cleanup and then raised an error of its own.

    That error is not stored. If it does not recur, the job goes on as if the cleanup had not run.
    """
    stored, last = history.stored, history.last_reached()
    if last is None or CANCEL in stored or last not in stored or f"handler:{last}" not in stored or history.open_work():
        return None
    finished = set(finished_work(stored))
    cleanups = [key for key in history.keys if key in finished and f"handler:{key}" in stored]
    held = [key for key in history.keys if key in finished and f"handler:{key}" not in stored]
    return f"{describe(cleanups)} may have undone {describe(held)}, which would not run again" if held else None


def _forgotten_cleanups(history: History, repeated: list[str], finished: set[str]) -> list[str]:
    """Return the repeated work that may have undone something, unless the next run is sure to do that again."""
    first = repeated[0]
    # The next run sees the stored values and failures, so it takes the same path up to the first forgotten key. But an
    # error from outside the steps is not stored, and may not recur. Past that key, a new value may lead anywhere.
    is_reached = f"handler:{first}" not in history.stored or first not in finished
    uncertain = repeated[1:] if is_reached else repeated
    if history.start(first).may_be_cleanup:  # Repeating one compensation is harmless if the next has only failed.
        uncertain = [key for key in uncertain if key in finished or not history.has_failed(key)]
    work = {key: history.start(key) for key in uncertain if not key.startswith(("sleep:", "signal:"))}
    # Sagas are told to write a shield. A bare handler is a fallback if the workflow has got past it.
    ends_in_cleanup = any(start.may_be_cleanup for start in list(work.values())[-1:])
    return [key for key, start in work.items() if start.in_shield or (start.in_handler and ends_in_cleanup)]


def _possible_answers(history: History, rewind: Rewind) -> list[str]:
    """Return the kept signals that may have been sent after the repeated work began."""
    passed = set(rewind.before)
    since = max((index + 1 for index, name in enumerate(history.events) if owner_of(name) in passed), default=0)
    return [name for name in history.events[since:] if history.is_sent(name) and name not in rewind.named]
