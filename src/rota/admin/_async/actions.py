"""The two steps that every action has."""

from __future__ import annotations

from abc import ABC, abstractmethod
from dataclasses import replace
from typing import ClassVar

from rota.admin.plans import Advice, Outcome, Plan
from rota.admin.selection import Scope
from rota.client.async_store import AsyncStore
from rota.engines.base.bulk import in_chunks
from rota.errors import RotaError


class Action(ABC):
    """A change that an operator asks for.

    Show `plan(store)`. Once the operator has confirmed it, pass `plan(store, shown.scope)` to `perform`. The second
    plan repeats the checks, and drops the jobs that have changed in the meantime. Without a confirmation, pass the
    first plan.
    """

    max_audit_entries: ClassVar[int] = 1
    """How many entries it may write for each queue. Each has the IDs of up to 1,000 jobs."""

    @abstractmethod
    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        """Work out what the action will do, to no job outside `confirmed`.

        Raises:
            Refused: If the action must not go ahead.
        """

    @abstractmethod
    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        """Carry out a plan."""

    async def perform(self, store: AsyncStore, plan: Plan, *, user: str, command: str) -> Outcome:
        """Carry out a plan, and record any change in the audit log."""
        try:
            outcome = await self.apply(store, plan)
        except (KeyboardInterrupt, RotaError) as interruption:
            # Jobs are changed in several transactions, and the earlier ones have committed.
            message = f"Interrupted while trying to {plan.summary}. Some jobs may have been changed."
            try:
                for name in plan.scope.queues:
                    await store.log_action(user, command, queue=name, outcome=message)
            except RotaError:
                # The log is in the store that has just failed, so only the operator can be told.
                interruption.add_note(f"{message} This could not be written to the audit log.")
            raise
        if not outcome.is_change:
            return outcome
        try:
            for queue, ids in _ids_by_queue(plan, outcome).items():
                for part in (in_chunks(ids) or [ids])[: self.max_audit_entries]:
                    await store.log_action(user, command, queue=queue, outcome=outcome.message, ids=part)
        except RotaError as error:
            return replace(outcome, advice=[*outcome.advice, Advice(f"could not write to the audit log: {error}")])
        return outcome


def _ids_by_queue(plan: Plan, outcome: Outcome) -> dict[str | None, list[int]]:
    """Split an outcome into audit entries, which name one queue each. Descendants count towards their ancestor's."""
    if len(plan.scope.queues) < 2:
        return {outcome.queue: [*outcome.ids, *outcome.descendants]}
    entries: dict[str | None, list[int]] = {}
    for queue in plan.scope.queues:
        if ids := sorted(set(outcome.ids).intersection(plan.scope.ids(queue))):
            along = {child for parent in ids for _, child in plan.descendants.get(parent, ())}
            entries[queue] = ids + sorted(along.intersection(outcome.descendants))
    return entries or {None: [*outcome.ids, *outcome.descendants]}
