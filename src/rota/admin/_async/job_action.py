"""What the actions on a selection of jobs have in common."""

from __future__ import annotations

from abc import abstractmethod
from collections import Counter
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from itertools import groupby
from operator import attrgetter
from typing import Any, ClassVar

from rota.admin._async import selecting
from rota.admin._async.actions import Action
from rota.admin.plans import (
    Advice,
    Outcome,
    Plan,
    Refused,
    describe_counts,
    describe_jobs,
    describe_place,
    describe_reasons,
)
from rota.admin.selection import Scope
from rota.admin.status import state_label
from rota.client._async import paging, workflows
from rota.client._async.descendants import Reach, find_descendants
from rota.client.async_store import AsyncStore
from rota.client.bound_queue import BoundQueue
from rota.client.selection import Selection, died_at
from rota.errors import PayloadError
from rota.model.rows import JobRow, State
from rota.utils.formatting import format_count, pluralize

_CHANGED = "changed in the meantime"


@dataclass(frozen=True)
class JobAction(Action):
    """An action on each job of a selection. A subclass says which jobs it leaves out, and changes the others."""

    selection: Selection

    equal_states: ClassVar[tuple[State, ...]] = ()
    """States between which a confirmed job may move, and still be changed."""

    reads_payloads: ClassVar[bool] = False
    """Whether `leave_out` needs whole jobs. If not, the plan's cost does not depend on their size."""

    @property
    @abstractmethod
    def requirement(self) -> str:
        """Why a job that was named by its ID may be skipped, such as `not dead`."""

    @property
    def reach(self) -> Reach | None:
        """How the change is passed on to a workflow's descendants, if it is."""
        return None

    @abstractmethod
    def summarize(self, jobs: str) -> str:
        """Return the plan's summary, given a description of its jobs."""

    async def leave_out(self, queue: BoundQueue, jobs: list[JobRow]) -> dict[int, str]:
        """Return the IDs of those jobs that the action must not or cannot change, each with the reason."""
        return {}

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        try:
            return await self._plan(store, confirmed)
        except PayloadError as error:
            raise Refused(str(error)) from None

    async def _plan(self, store: AsyncStore, confirmed: Scope | None) -> Plan:
        plan, now = Plan(summary="", is_confirmed=confirmed is not None), store.session.engine.now()
        allowed = None if confirmed is None else confirmed.descendants.union(confirmed.ids())
        along: dict[int, str] = {}
        effects = Counter[str]()
        async for queue, jobs, left_out in self._read(store, confirmed):
            plan.left_out |= left_out
            ids = sorted(job.id for job in jobs if job.id not in plan.left_out)
            found = await find_descendants(queue, ids, self.reach) if self.reach else {}
            for parent, children in found.items():
                if allowed is not None and not allowed.issuperset(child.id for _, child in children):
                    plan.left_out[parent] = "has started more child jobs in the meantime"
                    continue
                plan.descendants[parent] = [(name, child.id) for name, child in children]
                along |= {child.id: state_label(child, now).lower() for _, child in children}
            jobs = [job for job in jobs if job.id not in plan.left_out]
            for state, run in groupby(jobs, key=attrgetter("state")):
                plan.scope.jobs.setdefault((queue.name, state), []).extend(map(attrgetter("id"), run))
            plan.scope.last_death = max([plan.scope.last_death, *map(died_at, jobs)])
            plan.breakdown.add(jobs, now)
            if self.reach in ("delete", "cancel", "erase"):
                members = [job for job in jobs if job.batch is not None]  # A workflow's children are among them.
                unfinished = [job for job in members if job.state != "done"]
                children_of_others = await workflows.needed_children(store.session, members)
                effects["children"] += len(children_of_others)
                effects["members"] += sum(job.id not in children_of_others for job in unfinished)

        for ids in plan.scope.jobs.values():
            ids.sort()
        planned = set(plan.scope.ids())
        plan.scope.descendants = along.keys() - planned
        confirmed_ids = set() if confirmed is None else set(confirmed.ids())
        for job_id in confirmed_ids.union(self.selection.ids or ()) - planned:
            plan.left_out.setdefault(job_id, _CHANGED if job_id in confirmed_ids else self.requirement)
        self._describe(plan, Counter(along[job_id] for job_id in plan.scope.descendants), effects)
        return plan

    async def _read(
        self, store: AsyncStore, confirmed: Scope | None
    ) -> AsyncIterator[tuple[BoundQueue, list[JobRow], dict[int, str]]]:
        """Yield the selected jobs in chunks, each with the reasons for those that are left out."""
        for name, ids in (await selecting.locate(store, self.selection)).items():
            queue, scope = BoundQueue(store.session, name), confirmed or Scope()
            states = {id: state for (other, state), part in scope.jobs.items() if other == name for id in part}
            if confirmed is not None and ids is None:
                ids = sorted(states)
            # A limit means the oldest jobs. Without one, new jobs could keep a scan in that order going.
            newest_first, brief = self.selection.limit is None, not self.reads_payloads
            async for jobs in paging.select(queue, self.selection, ids, newest_first=newest_first, brief=brief):
                changed = [
                    job.id for job in jobs if confirmed and self._has_changed(job, states.get(job.id), confirmed)
                ]
                yield queue, jobs, dict.fromkeys(changed, _CHANGED) | await self.leave_out(queue, jobs)

    def _has_changed(self, job: JobRow, state: State | None, confirmed: Scope) -> bool:
        is_equal = job.state == state or (job.state in self.equal_states and state in self.equal_states)
        return not is_equal or died_at(job) > confirmed.last_death

    def _describe(self, plan: Plan, descendants: Counter[str], effects: Counter[str]) -> None:
        tasks = plan.breakdown.tasks
        jobs = self.describe(plan.scope.ids())
        if len(tasks) > 1:
            jobs += f" of {format_count(len(tasks), '' in tasks)} different tasks"
        plan.summary = self.summarize(jobs)
        if descendants:
            children = f"{pluralize(descendants.total(), 'child job')} ({describe_counts(descendants)})"
            results = ", including their results" if descendants["done"] else ""
            plan.notes.append(f"This also {self.reach}s {children}{results}.")
        if count := effects["children"]:
            plan.notes.append(f"Workflows that can still run will take {pluralize(count, 'child job')} for failed.")
        if (count := effects["members"]) and self.selection.where.batch is None:
            plan.notes.append(
                f"This includes {pluralize(count, 'batch member')}. If one is deleted, a callback that needs all "
                "members to succeed is cancelled."
            )
        plan.notes += describe_reasons("This leaves out", plan.left_out)
        if skipped := self.selection.reader.skipped:
            plan.notes.append(f"This leaves out {skipped}, because their task's defaults are unknown.")
        if not plan.count:
            plan.no_effect = "This would change no job." if self.selection.ids else self._no_match

    @property
    def _no_match(self) -> str:
        state = self.selection.state
        return f"No {f'{state} jobs' if state else 'jobs'} match."

    def describe(self, ids: Sequence[int]) -> str:
        """Return `jobs 1, 2` if the operator has named them, or else `2 dead jobs`."""
        state = self.selection.state
        return describe_jobs(ids) if self.selection.ids else pluralize(len(ids), f"{state} job" if state else "job")

    def place(self, preposition: str) -> str:
        """Return ` in queue 'mail'`, or nothing if the operator has given only IDs."""
        if self.selection.ids and self.selection.queue is None:
            return ""
        return f" {preposition} {describe_place(self.selection.queue, self.selection.where.group)}"

    def outcome(
        self,
        plan: Plan,
        ids: Sequence[int],
        message: str,
        value: Any,
        *,
        descendants: Sequence[int] = (),
        advice: Sequence[Advice] = (),
    ) -> Outcome:
        """Account for every job of a plan, given those that the store has changed."""
        skipped = plan.left_out | dict.fromkeys(set(plan.scope.ids()).difference(ids), _CHANGED)
        sentences = [message if ids else "Nothing was changed." if skipped else self._no_match]
        if descendants:
            verb = "cancelled" if self.reach == "cancel" else "deleted"
            sentences.append(f"Also {verb} {pluralize(len(descendants), 'child job')}.")
        queues = plan.scope.queues
        return Outcome(
            " ".join(sentences + describe_reasons("Skipped", skipped)),
            value,
            is_change=bool(ids),
            queue=queues[0] if len(queues) == 1 else None,
            ids=sorted(ids),
            descendants=sorted(descendants),
            skipped=skipped,
            advice=advice,
        )

    async def descendants_of(self, store: AsyncStore, plan: Plan, ids: Sequence[int]) -> list[int]:
        """Return the descendants that went along with the changed jobs."""
        along = {child for parent in ids for child in plan.descendants.get(parent, ())}
        kept = await paging.existing(store.session, along) if self.reach == "delete" else set()
        return sorted({job_id for _, job_id in along} - kept - set(ids))
