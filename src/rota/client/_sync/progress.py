# Generated from _async/progress.py by tools/generate.py. Do not edit.
"""Reading a workflow's timeline and DAGs. `rota.client.timelines` describes the checkpoints."""

from __future__ import annotations

from collections import Counter
from typing import Literal, NamedTuple

from rota.client import timelines
from rota.client._sync import runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.client.open_store import OpenStore
from rota.client.timelines import Node
from rota.model import checkpoints, history, messages
from rota.model.checkpoints import INBOX, Children
from rota.model.history import Stored
from rota.model.rows import JobRow
from rota.records import ChildCounts, Step
from rota.utils.units import seconds


class Progress(NamedTuple):
    """A job's timeline, and the nodes of each of its DAGs."""

    steps: list[Step]
    dags: dict[str, dict[str, Node]]


def timeline(context: BoundQueue, job_id: int) -> list[Step]:
    """Describe a job's checkpoints, oldest first."""
    return _describe(context, job_id, workflows.load(context, job_id), {})


def read(context: BoundQueue, job_id: int) -> Progress:
    """Like `timeline`, and also find the child of each node, with at most one store call for each."""
    stored, children = workflows.load(context, job_id), {}
    graphs = history.dags(stored)
    for name in (checkpoints.node_name(dag, node) for dag, graph in graphs.items() for node in graph):
        children[name] = children_of(context.session, stored, name)
    steps = _describe(context, job_id, stored, children)
    gathers = {step.name: step for step in steps if step.kind == "gather"}

    def find(name: str, needs: list[str]) -> Node:
        return Node(needs, gathers.get(name), next(iter(children[name]), None))

    dags = {
        dag: {node: find(checkpoints.node_name(dag, node), needs) for node, needs in graph.items()}
        for dag, graph in graphs.items()
    }
    return Progress(steps, dags)


def children_of(session: OpenStore, stored: Stored, gather: str) -> list[JobRow]:
    """Return the children of a gather that still exist. One that a rerun has copied has none."""
    started = stored.get(f"children:{gather}")
    batches = Children.decode(started.value).batches if started else []
    return [child for batch in batches for child in workflows.list_children(session, batch)]


def _describe(context: BoundQueue, job_id: int, stored: Stored, children: dict[str, list[JobRow]]) -> list[Step]:
    session = context.session
    job = runtime.call(session.engine, context.engine.get, job_id) if stored else None
    is_dead = job is not None and job.state == "dead"
    steps = timelines.describe_failures(stored)
    failed_loops = {f"loop:{step.name}" for step in steps if step.kind == "loop"}
    if is_dead:
        steps += timelines.describe_interruptions(stored, steps)
    for row in stored.values():
        kind, _, name = row.name.partition(":")
        if kind == "children":
            steps.append(_describe_gather(session, name, stored, children.get(name)))
        elif row.name not in failed_loops and (step := timelines.describe(session, row, stored)):
            steps.append(step)
    steps = timelines.add_attempts(steps, stored, is_dead=is_dead)
    if job is not None and (inbox := timelines.inbox_of(job, stored[INBOX].value if INBOX in stored else None)):
        steps = timelines.add_messages(steps, stored, inbox, set(messages.unread(job, stored)))
    return timelines.in_order(steps, stored)


def _describe_gather(session: OpenStore, name: str, stored: Stored, children: list[JobRow] | None) -> Step:
    started = stored[f"children:{name}"]
    batches = Children.decode(started.value).batches
    total, links = sum(batch.size for batch in batches), tuple((batch.queue, batch.id) for batch in batches)
    if finished := stored.get(f"gather:{name}") or stored.get(f"failed:gather:{name}"):
        outcomes = checkpoints.decode_outcomes(finished.value)
        done = sum(outcome.error is None for outcome in outcomes)
        results = [timelines.decode_value(session, outcome.result) for outcome in outcomes]
        counts = ChildCounts(done, len(outcomes) - done, 0, links)
        is_done = f"gather:{name}" in stored
        return Step("gather", name, "done" if is_done else "failed", seconds(finished.at), results, children=counts)

    if children is None:
        children = children_of(session, stored, name)
    states = Counter(child.state for child in children)
    unfinished = states["pending"] + states["processing"]
    counts = ChildCounts(states["done"], total - states["done"] - unfinished, unfinished, links)
    if f"cancelled:gather:{name}" in stored:
        return Step("gather", name, "cancelled", seconds(started.at), children=counts)
    state: Literal["waiting", "failed", "done"] = "waiting" if unfinished else "failed" if counts.failed else "done"
    return Step("gather", name, state, seconds(started.at), children=counts)
