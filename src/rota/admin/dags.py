"""A DAG's nodes as the CLI and the dashboard display them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from graphlib import TopologicalSorter
from statistics import fmean
from typing import NamedTuple

from rota.admin.status import Tone, state_label
from rota.client.timelines import Node
from rota.records import Step
from rota.utils import units

_TONES: dict[str, Tone] = {
    "Done": "success",
    "Running": "info",
    "Pending": "info",
    "Scheduled": "info",
    "Retrying": "warning",
    "Lease expired": "warning",
    "Cancelled": "warning",
    "Dead": "danger",
    "Failed": "danger",
}


class PlacedNode(NamedTuple):
    """A node with its state. Its dependencies are all in earlier layers."""

    name: str
    needs: list[str]
    state: str
    layer: int
    position: int
    """Its index in the layer."""
    gather: Step | None
    job: tuple[str, int] | None
    """The queue and ID of its child, if that is still stored."""

    @property
    def tone(self) -> Tone:
        """The colour of its state."""
        return _TONES.get(self.state, "neutral")


def arrange(nodes: Mapping[str, Node], now: float) -> list[PlacedNode]:
    """Return the nodes layer by layer. Within a layer, they follow their dependencies, so that few edges cross."""
    placed: dict[str, PlacedNode] = {}

    def rank(name: str) -> tuple[float, str]:
        positions = [placed[other].position for other in nodes[name].needs]
        return fmean(positions or [0]), re.sub(r"\d+", lambda digits: digits[0].zfill(20), name)

    sorter, layer = TopologicalSorter({name: node.needs for name, node in nodes.items()}), 0
    sorter.prepare()
    while names := sorter.get_ready():
        for position, name in enumerate(sorted(names, key=rank)):
            needs, gather, child = nodes[name]
            state = _state(nodes[name], {placed[other].state for other in needs}, now)
            job = (gather.children.batches[0][0], child.id) if child and gather and gather.children else None
            placed[name] = PlacedNode(name, needs, state, layer, position, gather, job)
        sorter.done(*names)
        layer += 1
    return list(placed.values())


def _state(node: Node, dependencies: set[str], now: float) -> str:
    if node.gather is None:
        return "Not started" if dependencies.isdisjoint(("Dead", "Failed", "Cancelled", "Blocked")) else "Blocked"
    if node.child is not None and (node.gather.state == "waiting" or node.child.state == "dead"):
        return state_label(node.child, now * units.SECOND)
    return node.gather.state.capitalize()
