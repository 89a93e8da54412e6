"""Retrying, deleting, cancelling and starting jobs."""

from __future__ import annotations

from dataclasses import asdict, dataclass, replace
from itertools import groupby
from typing import Any

from rota.admin._async.job_action import JobAction
from rota.admin.plans import Advice, Outcome, Plan
from rota.admin.selection import Scope
from rota.client._async import cancellation, deletion, runtime, workflows
from rota.client._async.descendants import Reach
from rota.client.async_store import AsyncStore
from rota.client.bound_queue import BoundQueue
from rota.engines.base.bulk import bulk_step, in_chunks
from rota.model import checkpoints, rules
from rota.model.rows import JobRow, RowFilter
from rota.records import RedriveResult
from rota.utils.commands import Command
from rota.utils.formatting import pluralize

_MAX_CHECKED_JOBS = 500  # Each unique key costs a query.
_ENDED_BY_A_RUN = "redriven:", "dag:", "quota:"
"""The waits that can be over without waking the job, as when a child was redriven or a rate was raised."""
_WAITS = {
    "sleep": "sleeping in a workflow, which only ending the wait changes",
    "signal": "waiting for a signal, which only sending it or ending the wait changes",
    "interval": "waiting between two rounds of a loop, which only ending the wait changes",
}


@dataclass(frozen=True)
class Redrive(JobAction):
    """Requeue the jobs of a selection of dead letters, at `rate`. With `resume`, resume their paused groups too."""

    rate: str | None = None
    resume: bool = False

    @property
    def requirement(self) -> str:
        return "not in the dead-letter queue"

    @property
    def reach(self) -> Reach:
        return "redrive"

    def summarize(self, jobs: str) -> str:
        return f"retry {jobs}{self.place('in')}"

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        plan = await super().plan(store, confirmed)
        for name in plan.scope.queues if confirmed is None else ():
            ids = plan.scope.ids(name)
            preview = await store.queue(name).redrive(ids[:_MAX_CHECKED_JOBS], dry_run=True)
            if count := preview.keys_taken:
                jobs = pluralize(count, "job")
                plan.notes.append(f"{jobs} will lose a unique key to another job, which may do the same work.")
            if groups := ", ".join(preview.paused_groups):
                lead = (
                    "This also resumes these paused groups" if self.resume else "Resume these paused groups afterwards"
                )
                plan.notes.append(f"{lead}: {groups[:300]}{'…' if groups[300:] else '.'}")
            if len(ids) > _MAX_CHECKED_JOBS:
                plan.notes.append(f"The first {_MAX_CHECKED_JOBS} were checked for conflicts.")
        return plan

    async def apply(self, store: AsyncStore, plan: Plan, *, dry_run: bool = False) -> Outcome:
        total, advice = RedriveResult([], 0, [], 0), []
        for name in plan.scope.queues:
            queue = store.queue(name)
            result = await queue.redrive(plan.scope.ids(name), rate=self.rate, dry_run=dry_run)
            total = RedriveResult(
                total.ids + result.ids,
                total.count + result.count,
                total.paused_groups + result.paused_groups,
                total.keys_taken + result.keys_taken,
                total.children + result.children,
            )
            for group in result.paused_groups if self.resume and not dry_run else ():
                await queue.resume(group)
            advice += advise_redrive(name, result, is_resumed=self.resume)
        # A selected job that went along with its parent in another queue is requeued all the same.
        ids = sorted(set(total.children).intersection(plan.scope.ids()).union(total.ids))
        total = replace(total, ids=ids, count=len(ids), children=sorted(set(total.children).difference(ids)))
        for name in sorted({name for along in plan.descendants.values() for name, _ in along} - {*plan.scope.queues}):
            if await store.queue(name).groups(paused=True, limit=1):
                text = f"paused groups of queue {name!r} may hold back child jobs"
                advice.append(Advice(text, "see", Command("groups", name, paused=True)))
        message = f"{'Would requeue' if dry_run else 'Requeued'} {pluralize(total.count, 'dead job')}"
        message += f" at {self.rate}." if self.rate else "."
        if self.resume and total.paused_groups:
            message += f" {'Would resume' if dry_run else 'Resumed'} {pluralize(len(total.paused_groups), 'group')}."
        if total.children:
            children = pluralize(len(total.children), "child job")
            message += f" Would also requeue {children}." if dry_run else f" Also requeued {children}."
        outcome = self.outcome(plan, total.ids, message, redrive_document(total), advice=advice)
        return replace(outcome, descendants=total.children)


def advise_redrive(queue: str, result: RedriveResult, *, is_resumed: bool) -> list[Advice]:
    """Return what an operator must know or do for redriven jobs to run."""
    advice = []
    if count := result.keys_taken:
        advice.append(Advice(f"{pluralize(count, 'job')} will run without a unique key, because it is taken"))
    if result.paused_groups and not is_resumed:
        first, *others = result.paused_groups
        advice.append(Advice(f"group {first!r} is paused", "run", Command("resume", queue, group=first)))
        if others:
            text = f"{pluralize(len(others), 'more group')} must be resumed too"
            advice.append(Advice(text, "see", Command("groups", queue, paused=True)))
    return advice


def redrive_document(result: RedriveResult) -> dict[str, Any]:
    """Return the document for `--json`, which as for other commands covers only the selected jobs."""
    return {name: value for name, value in asdict(result).items() if name != "children"}


@dataclass(frozen=True)
class Purge(JobAction):
    """Delete jobs in any state, with their descendants."""

    @property
    def requirement(self) -> str:
        return f"not found in state {self.selection.state}" if self.selection.state else "not found"

    @property
    def reach(self) -> Reach:
        return "delete"

    def summarize(self, jobs: str) -> str:
        return f"delete {jobs}{self.place('from')}"

    async def leave_out(self, queue: BoundQueue, jobs: list[JobRow]) -> dict[int, str]:
        if self.selection.ids or self.selection.state != "done":
            return {}
        return dict.fromkeys(await workflows.needed_children(queue.session, jobs), "needed by an unfinished workflow")

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        deleted: list[int] = []
        for (name, state), ids in plan.scope.jobs.items():
            # The engine checks the state again, in the same atomic step as the deletion. Unless it was confirmed, only
            # the selection's state counts, or emptying a busy queue would miss the jobs that were just claimed.
            where = RowFilter(state if plan.is_confirmed else self.selection.where.state)
            if state == "dead":
                where = RowFilter("dead", until=plan.scope.last_death + 1)
            for chunk in in_chunks(ids):
                with bulk_step("purge", has_changes=bool(deleted)):
                    deleted += await deletion.delete_jobs(BoundQueue(store.session, name), where, chunk)
        # Descendants go last, because some of them may be in the plan themselves.
        for name in plan.scope.queues:
            named = plan.scope.ids(name) if self.selection.ids and plan.count <= rules.CHUNK_SIZE else None
            await workflows.delete_descendants(BoundQueue(store.session, name), "purge", named)
        place = "" if self.selection.ids else self.place("from")
        descendants = await self.descendants_of(store, plan, deleted)
        message = f"Deleted {self.describe(deleted)}{place}."
        return self.outcome(plan, deleted, message, len(deleted), descendants=descendants)


@dataclass(frozen=True)
class Cancel(JobAction):
    """Delete plain jobs, and ask workflows to clean up and stop. With `force`, delete those too."""

    force: bool = False

    equal_states = ("pending", "processing")
    max_audit_entries = 100  # They are all that tells a cancelled job from one that has succeeded.

    @property
    def requirement(self) -> str:
        return "not pending or running"

    @property
    def reach(self) -> Reach:
        return "delete" if self.force else "cancel"

    def summarize(self, jobs: str) -> str:
        return f"delete {jobs} without cleanup" if self.force else f"cancel {jobs}"

    async def leave_out(self, queue: BoundQueue, jobs: list[JobRow]) -> dict[int, str]:
        finished = [job for job in jobs if job.state not in self.equal_states]
        return {job.id: self.requirement for job in finished if self.force or not await _can_clean_up(queue, job)}

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        cancelled: list[int] = []
        # Children first, because their parent would take them along, and they would then seem to be skipped.
        jobs = [(job_id, name) for name in plan.scope.queues for job_id in plan.scope.ids(name)]
        for name, run in groupby(sorted(jobs, reverse=True), key=lambda job: job[1]):
            queue = BoundQueue(store.session, name)
            for chunk in in_chunks([job_id for job_id, _ in run]):
                with bulk_step("cancel", has_changes=bool(cancelled)):
                    cancelled += await cancellation.cancel_many(queue, sorted(chunk), force=self.force)
        cancelled.sort()
        described = self.describe(cancelled)
        message = f"Deleted {described}, skipping any cleanup." if self.force else f"Cancelled {described}."
        descendants = await self.descendants_of(store, plan, cancelled)
        return self.outcome(plan, cancelled, message, self.selection.in_order(cancelled), descendants=descendants)


async def _can_clean_up(queue: BoundQueue, job: JobRow) -> bool:
    """Return whether cancelling a finished job would redrive it."""
    names = [checkpoints.STARTED, checkpoints.CANCEL]
    started, request = await runtime.call(queue.session.engine, queue.engine.checkpoint_values, job.id, names)
    action = rules.cancel_action(
        job.state,
        is_running=False,
        is_early=False,
        has_started=started is not None,
        has_cancel_request=request is not None,
        is_child=False,
    )
    return action is not None


@dataclass(frozen=True)
class RunNow(JobAction):
    """End the delay or the backoff of jobs."""

    @property
    def requirement(self) -> str:
        return "not scheduled or retrying"

    def summarize(self, jobs: str) -> str:
        return f"make {jobs}{self.place('in')} ready"

    async def leave_out(self, queue: BoundQueue, jobs: list[JobRow]) -> dict[int, str]:
        now, reasons = queue.session.engine.now(), {}
        for job in jobs:
            if job.state != "pending":
                reasons[job.id] = self.requirement
            elif job.run_at <= now:
                reasons[job.id] = "already ready" if job.attempts else self.requirement
            elif (wait := await workflows.current_wait(queue, job)) and not wait.value.startswith(_ENDED_BY_A_RUN):
                # The job would replay its steps, find that its wait is not over, and go back to sleep.
                reasons[job.id] = _WAITS.get(wait.value.partition(":")[0], "waiting for child jobs")
        return reasons

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        readied: list[int] = []
        for name in plan.scope.queues:
            queue = store.queue(name)
            for job_id in plan.scope.ids(name):
                with bulk_step("run-now", has_changes=bool(readied)):
                    if await queue.run_now(job_id):
                        readied.append(job_id)
        return self.outcome(plan, readied, f"Made {self.describe(readied)} ready.", self.selection.in_order(readied))
