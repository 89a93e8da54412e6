"""The nodes and dependencies that a workflow passes to `CurrentJob.dag`."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from graphlib import CycleError, TopologicalSorter
from typing import Any

from rota.model import checkpoints
from rota.model.job_spec import JobSpec
from rota.tasks.definitions import TaskDefinition
from rota.utils import validation

MAX_NODES = 250
"""Each run may read every unfinished node, so the store calls can grow with the square of this."""

type Node = JobSpec[Any] | Callable[..., JobSpec[Any]]
"""A child, or a function that builds it from the results of the node's dependencies."""


class Graph:
    """A valid DAG. Creating one raises `TypeError` or `ValueError` for any mistake that shows before a node starts.

    Attributes:
        name: Identifies the DAG within its job.
        nodes: The nodes, by name.
        needs: Each node's dependencies, in the order in which its function gets their results.
        order: The nodes' names, each after its dependencies.
    """

    def __init__(self, name: str, nodes: Mapping[str, Node], after: Mapping[str, Iterable[str]]) -> None:
        if not (isinstance(nodes, Mapping) and isinstance(after, Mapping)):
            raise TypeError('nodes and after must be dicts: write dag(name, {"a": ..., "b": ...}, after={"b": ["a"]})')
        if len(nodes) > MAX_NODES:
            raise ValueError(f"it has {len(nodes):,} nodes, but the limit is {MAX_NODES}: let a node gather many jobs")
        for node, item in nodes.items():
            _check_node(validation.name(node, "a node's name"), item)
        self.name, self.nodes = name, nodes
        self.needs = {node: _list_dependencies(node, after.get(node, ())) for node in nodes}
        for other in (*after, *(other for others in self.needs.values() for other in others)):
            if other not in nodes:
                raise ValueError(f"after names {other!r}, which is not a node: add it, or correct the name")
        try:
            self.order = list(TopologicalSorter(self.needs).static_order())
        except CycleError as error:
            cycle = " -> ".join(map(repr, error.args[1]))
            raise ValueError(f"its nodes form the cycle {cycle}: remove one of those dependencies") from None

    def gather_name(self, node: str) -> str:
        """Return the name of the gather that runs a node."""
        return checkpoints.node_name(self.name, node)

    def key(self, node: str) -> str:
        """Return the checkpoint that holds a node's result."""
        return f"gather:{self.gather_name(node)}"


def _check_node(node: str, item: object) -> None:
    if isinstance(task := getattr(item, "_definition", None), TaskDefinition):  # The module of `Task` imports this one.
        raise TypeError(f"node {node!r} would call {task.name} inside this job: write its .item")
    if not (isinstance(item, JobSpec) or callable(item)):
        raise TypeError(f"node {node!r} needs a job spec, got {type(item).__name__}: write task.item(...)")
    if isinstance(item, JobSpec) and item.unique_key is not None:
        raise ValueError(f"node {node!r} is enqueued exactly once: remove its unique_key")


def _list_dependencies(node: str, others: Iterable[str]) -> list[str]:
    if isinstance(others, str | set | frozenset):
        kind = type(others).__name__
        raise TypeError(f"after[{node!r}] is a {kind}: pass a list, whose order is that of the results")
    return list(others)
