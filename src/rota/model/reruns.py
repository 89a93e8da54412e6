"""What a new job inherits from a done workflow, in order to run it again from a step.

The done job itself is never revived, because parents, batches and purges rely on its state being final.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from rota.model import checkpoints, repairs
from rota.model.checkpoints import Children, describe, owner_of
from rota.model.history import History, Stored
from rota.model.rows import CheckpointRow, JobRow

# These describe the old job's runs and batches, rather than the outcomes of its steps.
_NOT_INHERITED = ("settled:", "redriven:", "attempts:", "caught:", "lost:")
_JOB_WIDE = checkpoints.INBOX, checkpoints.CUSTOM_CODEC


class Inheritance(NamedTuple):
    """The checkpoints that a rerun starts with."""

    values: dict[str, str]
    """By name, in the order in which to store them."""
    kept: tuple[str, ...]
    """The keys of the steps, loops, waits and gathers that keep their outcomes."""
    repeated: tuple[str, ...]
    """The keys of those that run again."""
    doubts: tuple[str, ...]
    """As for a `Repair`."""


def inherit(job: JobRow, history: History, name: str) -> Inheritance:
    """Keep what a repair from this step would keep, except for the later signals. Else raise `ValueError`."""
    first = repairs.find(job, history, name)[0][0]
    # A node's failure is not stored if the workflow catches it and returns. Its dead child stays with the old job.
    undecided = [key for key in history.graph(first) if key in history.keys and not history.has_outcome(key)]
    change = repairs.rewind(job, history, [name, *undecided, *_later_signals(history, first)])
    repeated = set(change.repeated)
    kept = [key for key in history.keys if key not in repeated and history.has_outcome(key)]
    doubts = change.doubts
    # A signal that ends a sleep may never be received, and its place is then that of the sleep.
    placed = {history.stored[key].value for key in kept if key.startswith("sleep:") and key in history.stored}
    if unknown := [key for key in kept if not history.has_place(key) and key not in placed]:
        doubts += (f"there is no record of when {describe(unknown)} was received, so it may answer repeated work",)
    return Inheritance(_copy(history.stored, kept), tuple(kept), change.repeated, doubts)


def _later_signals(history: History, first: str) -> list[str]:
    """Return the signals and messages that were received after a key, or never received but sent after it began."""
    if not history.has_place(first):
        return []
    began = min(row.at for row in history.stored.values() if owner_of(row.name) == first)
    index = history.keys.index(first)
    unplaced = [key for key in history.keys[:index] if not history.has_place(key) and history.stored[key].at > began]
    return [*unplaced, *filter(history.is_sent, history.keys[index + 1 :])]


def _copy(stored: Stored, kept: list[str]) -> dict[str, str]:
    positions = {key: index for index, key in enumerate(kept)}
    rows = [row for row in stored.values() if owner_of(row.name) in positions]
    rows = sorted(rows, key=lambda row: positions[owner_of(row.name)])
    values = {checkpoints.STARTED: checkpoints.ADDRESSED}
    values |= {name: row.value for name, row in stored.items() if name in _JOB_WIDE or name.startswith("graph:")}
    # The copies are only right for the path that the old job took. Without any, the new job takes the present one.
    if not all(row.name.startswith("signal:") for row in rows):
        values[checkpoints.VERSION] = stored[checkpoints.VERSION].value if checkpoints.VERSION in stored else "1"
    values |= {row.name: _copy_value(row) for row in rows if not row.name.startswith(_NOT_INHERITED)}
    return values | {checkpoints.INHERITED: json.dumps(kept)}


def _copy_value(row: CheckpointRow) -> str:
    if row.name.startswith("children:"):  # They stay with the old job, and are deleted with it.
        return json.dumps(Children.decode(row.value)._replace(batches=[]))
    return row.value
