"""What a workflow's checkpoints show about its past. `checkpoints` describes their layout."""

from __future__ import annotations

import json
from collections.abc import Mapping
from itertools import count, takewhile

from rota.model import checkpoints
from rota.model.checkpoints import ENDINGS, LoopState, Start, owner_of
from rota.model.rows import CheckpointRow

# The other checkpoints of a step, such as `failed:`, may be stored after later steps have finished.
_TIMELY_KINDS = ("step", "loop", "sleep", "signal", "gather", "started", "error", "deadline", "children")

Stored = Mapping[str, CheckpointRow]
"""A job's checkpoints by name."""


def in_order(stored: Stored) -> list[CheckpointRow]:
    """Return the checkpoints, oldest first. One transaction stores a rerun's copies, so their order is stored too."""
    inherited = json.loads(stored[checkpoints.INHERITED].value) if checkpoints.INHERITED in stored else []
    positions = {key: index for index, key in enumerate(inherited)}
    return sorted(stored.values(), key=lambda row: (row.at, positions.get(owner_of(row.name), len(positions))))


def dags(stored: Stored) -> dict[str, dict[str, list[str]]]:
    """Return the dependencies of each node, by DAG. `checkpoints.node_name` names the gather of a node."""
    return {
        name.removeprefix("graph:"): json.loads(row.value) for name, row in stored.items() if name.startswith("graph:")
    }


class History:
    """The order of a workflow's steps, loops, waits and gathers, and where each of them began.

    Each is known by its key, such as `step:charge`. All but the waits are *work*.

    Attributes:
        stored: The checkpoints.
        events: The names of those that show when something ran or was sent, oldest first.
        keys: The keys, ordered by when each last ran.
    """

    def __init__(self, stored: Stored) -> None:
        self.stored = stored
        self.events = [row.name for row in in_order(stored) if row.name.partition(":")[0] in _TIMELY_KINDS]
        self.keys = list(dict.fromkeys(map(owner_of, reversed(self.events))))[::-1]
        self._failed = {owner_of(name) for name in self.events if name.startswith("error:")}

    def find(self, name: str) -> list[str]:
        """Return the keys that `NAME` or `KIND:NAME` can mean. A signal's value counts only if nothing else matches."""
        found = [name] if name in self.keys else [key for key in self.keys if key.partition(":")[2] == name]
        return [key for key in found if not self.is_sent(key)] or found

    def shortest_name(self, key: str) -> str:
        """Return what to pass to `find` in order to get exactly this key."""
        name = key.partition(":")[2]
        return name if self.find(name) == [key] else key

    def start(self, key: str) -> Start:
        """Return where a step, loop or gather began, as far as that was recorded."""
        if row := self.stored.get(f"started:{key}"):
            return Start.decode(row.value)
        return Start("", f"shielded:{key}" in self.stored, f"handler:{key}" in self.stored)

    def call(self, key: str) -> str | None:
        """Return a key's `Start.call`. It is unknown for a step that no worker since 0.3.0 has run."""
        if not key.startswith("step:"):
            return ""
        if key in self.stored:
            return checkpoints.call_of(self.stored.get(f"recorded:{key}", self.stored[key]).value)
        return self.start(key).call if f"started:{key}" in self.stored else None

    def siblings(self, key: str) -> set[str]:
        """Return the other steps of a key's `parallel` call."""
        call = self.call(key)
        return {other for other in self.keys if self.call(other) == call} - {key} if call else set()

    def graph(self, key: str) -> dict[str, list[str]]:
        """Return the key of each node in a key's DAG, with the keys of its dependencies. Other keys have none."""
        graphs = (self._node_keys(name, needs) for name, needs in dags(self.stored).items())
        return next((graph for graph in graphs if key in graph), {})

    def nodes(self, dag: str) -> list[str]:
        """Return the keys of the nodes that a DAG has started."""
        graph = self._node_keys(dag, dags(self.stored).get(dag, {}))
        return [key for key in self.keys if key in graph]

    @staticmethod
    def _node_keys(dag: str, needs: dict[str, list[str]]) -> dict[str, list[str]]:
        keys = {node: f"gather:{checkpoints.node_name(dag, node)}" for node in needs}
        return {keys[node]: [keys[other] for other in others] for node, others in needs.items()}

    def messages(self) -> list[str]:
        """Return the keys of the messages that the job's inbox has accepted, in order."""
        inbox = self.stored.get(checkpoints.INBOX)
        if inbox is None:
            return []
        return list(takewhile(self.is_sent, (checkpoints.message_key(inbox.value, number) for number in count())))

    def is_sent(self, key: str) -> bool:
        """Return whether a key is that of a signal with a value."""
        row = self.stored.get(key)
        return key.startswith("signal:") and row is not None and row.value not in ENDINGS

    def has_place(self, key: str) -> bool:
        """Return whether the order shows when the workflow reached a key. A signal can be sent at any time."""
        return not self.is_sent(key) or f"deadline:{key}" in self.stored

    def last_reached(self) -> str | None:
        """Return the latest key that the workflow is known to have reached."""
        return next(filter(self.has_place, reversed(self.keys)), None)

    def open_work(self) -> list[str]:
        """Return the steps or the loop that the workflow stopped in. They have begun, and its next run calls them."""
        last = self.last_reached()
        latest = set() if last is None else {last, *self.siblings(last)}
        if last is not None and self.call(last) is None:  # Any earlier step may have run beside it.
            latest = set(self.keys)
        return [key for key in self.keys if key in latest and self.is_open(key)]

    def has_outcome(self, key: str) -> bool:
        """Return whether a key has a value, or a failure that the workflow has acted on."""
        return key in self.stored or f"failed:{key}" in self.stored

    def has_failed(self, key: str) -> bool:
        """Return whether a step or loop has ever raised a permanent error."""
        return key in self._failed

    def is_open(self, key: str) -> bool:
        """Return whether a key is that of a step or loop that will be called again if the workflow reaches it."""
        if not key.startswith(("step:", "loop:")) or f"failed:{key}" in self.stored:
            return False
        if key not in self.stored:
            return True
        return key.startswith("loop:") and LoopState.decode(self.stored[key].value).cursor is not None
