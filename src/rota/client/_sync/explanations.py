# Generated from _async/explanations.py by tools/generate.py. Do not edit.
"""Collects the state that explains why a job is not running."""

from __future__ import annotations

from contextlib import suppress

from rota.client import conversions, timelines
from rota.client._sync import blocks, fleet, mismatches, paging, progress, repairs, runtime, workflows
from rota.client.ambient import Block
from rota.client.bound_queue import BoundQueue
from rota.client.subjects import Subjects
from rota.errors import EngineUnavailable
from rota.model import checkpoints, default_attempts, history, messages, rules
from rota.model.explain import MAX_NAMED_NODES
from rota.model.history import Stored
from rota.model.rows import ExplainInput, JobRow, RowFilter
from rota.records import Explanation, Step

_SAMPLE_SIZE = 100


def explain(block: Block | None, context: BoundQueue, job_id: int | None, group: str | None) -> Explanation:
    """Explain a job, or else a group's next job."""
    if block and group:
        blocks.refuse_if_postponed(block, Subjects(queue_groups=[(context.name, group)]), "explain", f"group {group!r}")
    if block and block.has_any_postponed and job_id is not None:
        blocks.get_job(block, context, job_id, "explain")
    context, engine = blocks.reader(block, context), context.session.engine
    state = runtime.call(engine, context.engine.explain_input, job_id, group)
    if group is not None and state.job is None and state.group_pause is None:
        state = state._replace(job=_earliest_job(context, group, state.now))
    if (culprit := rules.find_culprit(state.group_pause)) is not None:
        state = state._replace(culprit=runtime.call(engine, context.engine.get, culprit))
    if state.job is not None and (wait := workflows.current_wait(context, state.job)):
        state = state._replace(wait=wait, wait_signal=workflows.signal_of(context, wait))
    elif state.job and state.job.state == "pending" and (mismatch := mismatches.of(context, state.job)):
        state = repairs.diagnose_mismatch(context, state.job, mismatch, state)
    if state.job is not None and state.job.state == "dead":
        is_marked = default_attempts.is_marked(state.job.headers, state.job.name, state.job.max_attempts)
        state = repairs.diagnose_death(context, state.job, state._replace(has_default_attempts=is_marked))
    state, counted_steps = _add_progress(context, state)
    explanation = conversions.explanation(state, group)
    # A job that is due would otherwise be promised a start when its pause or limit ends.
    is_due = state.job is not None and state.job.state == "pending" and state.job.run_at <= state.now
    if explanation.claimable or (is_due and group is None and explanation.until is not None):
        with suppress(EngineUnavailable):  # In a cluster, the workers' reports may be on another node.
            state = state._replace(conflict=fleet.find_conflict(context.session, context.name))
    return conversions.explanation(state, group, counted_steps)


def _add_progress(context: BoundQueue, state: ExplainInput) -> tuple[ExplainInput, tuple[Step, ...]]:
    """Add a workflow's version, inbox and nodes, and return its unfinished steps that count their attempts."""
    if (job := state.job) is None:
        return state, ()
    wait = state.wait.value if state.wait else ""
    names = [checkpoints.STARTED, checkpoints.VERSION, checkpoints.INBOX]
    read = context.engine.checkpoint_values
    started, version, opened = runtime.call(context.session.engine, read, job.id, names)
    state = state._replace(version=int(version) if version else None, inbox=timelines.inbox_of(job, opened))
    # Checkpoints can be large, and a list explains many jobs, so read them all only if there is more to tell.
    has_more = state.inbox or wait.startswith("dag:")
    if not (has_more or (started is not None and workflows.load(context, job.id, checkpoints.ATTEMPTS_PREFIX))):
        return state, ()
    stored = workflows.load(context, job.id)
    if state.inbox:
        state = state._replace(unread_messages=len(messages.unread(job, stored)))
    if wait.startswith("dag:"):
        state = state._replace(wait_nodes=_unfinished_nodes(context, stored))
    past = history.History(stored)
    counted = timelines.add_attempts([], stored, is_dead=job.state == "dead")
    return state, tuple(step for step in counted if past.is_open(f"{step.kind}:{step.name}"))


def _unfinished_nodes(context: BoundQueue, stored: Stored) -> list[str]:
    """Return the nodes that an explanation names, and one more if there are others."""
    found: list[str] = []
    for name in (checkpoints.node_name(dag, node) for dag, graph in history.dags(stored).items() for node in graph):
        if f"gather:{name}" not in stored and len(found) <= MAX_NAMED_NODES:
            children = progress.children_of(context.session, stored, name)
            found += [name for child in children if child.finished_at is None]
    return found


def _earliest_job(context: BoundQueue, group: str, now: int) -> JobRow | None:
    """Pick a job to represent a group that has none ready: the next one due, or else a running one."""
    for where in RowFilter("pending", group), RowFilter("processing", group):
        rows, _ = paging.sample(context, where, _SAMPLE_SIZE)
        if rows:
            return min(rows, key=lambda row: (rules.is_expired(row.expires_at, now), row.run_at))
    return None
