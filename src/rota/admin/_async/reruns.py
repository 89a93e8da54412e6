"""Running a done workflow again from a step."""

from __future__ import annotations

from dataclasses import dataclass

from rota.admin._async.actions import Action
from rota.admin.plans import Outcome, Plan, Refused
from rota.admin.selection import Scope
from rota.client._async import reruns
from rota.client.async_store import AsyncStore
from rota.client.bound_queue import BoundQueue
from rota.model.checkpoints import describe, label


@dataclass(frozen=True)
class RerunWorkflow(Action):
    """Run a done workflow again from a step, as a new job. `Store.rerun` describes the fields."""

    queue: str
    job_id: int
    from_step: str

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        try:
            _, inheritance = await reruns.plan(BoundQueue(store.session, self.queue), self.job_id, self.from_step)
        except ValueError as error:
            raise Refused(str(error)) from None
        notes = [
            f"The new job keeps {describe(inheritance.kept) or 'nothing'}.",
            f"It repeats {', '.join(map(label, inheritance.repeated))}. Their earlier effects are not undone.",
        ]
        if any(key.startswith("signal:") for key in inheritance.repeated):
            notes.append("Those signals and messages are not copied, so the new job waits for new ones.")
        summary = f"run job {self.job_id} again from {describe(inheritance.repeated[:1])}, as a new job"
        return Plan(summary=summary, notes=notes, doubts=list(inheritance.doubts))

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        # `force` answers every doubt, including any that the operator has not seen.
        if plan.doubts and not set((latest := await self.plan(store)).doubts) <= set(plan.doubts):
            raise latest.refusal()
        try:
            job_id = await store.rerun(self.job_id, from_step=self.from_step, queue=self.queue, force=bool(plan.doubts))
        except ValueError as error:
            raise Refused(str(error)) from None
        return Outcome(f"Enqueued job {job_id}, a rerun of job {self.job_id}.", job_id, queue=self.queue, ids=[job_id])
