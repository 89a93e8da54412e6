"""Pausing and resuming the whole store."""

from __future__ import annotations

from dataclasses import dataclass

from rota.admin._async.actions import Action
from rota.admin.plans import Advice, Outcome, Plan, Refused
from rota.admin.selection import Scope
from rota.client._async import fleet
from rota.client.async_store import AsyncStore
from rota.records import Pause
from rota.utils.commands import Command
from rota.utils.formatting import format_time, pluralize


@dataclass(frozen=True)
class PauseStore(Action):
    """Pause every queue, present and future. Giving an end to a pause that has none needs `replace`."""

    reason: str | None = None
    until: float | None = None
    replace: bool = False

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        try:
            await fleet.check_obeyed(store.session, "a pause of the whole store")
        except ValueError as error:
            raise Refused(str(error)) from None
        plan = Plan(summary="pause the whole store")
        if earlier := await store.get_pause():
            if earlier.until is None and self.until is not None and not self.replace:
                text = f"the store is already paused {_describe(earlier)}, and would now resume by itself"
                raise Refused(text, override="replace")
            plan.notes.append(f"It is already paused {_describe(earlier)}. This replaces that pause.")
        return plan

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        earlier = await store.get_pause()
        reason = self.reason or (earlier.reason if earlier else None)
        # Even a pause that exists is written again, because it may not have reached every shard of a cluster.
        is_new = await store.pause(reason=reason, until=self.until)
        if earlier and (earlier.reason, earlier.until, self.until) == (reason, None, None):
            return Outcome(f"The store is already paused {_describe(earlier)}.", False, is_change=False)
        message = f"Paused the whole store{'' if self.until is None else f' until {format_time(self.until)} UTC'}."
        if earlier:
            message += f" This replaced its pause {_describe(earlier)}."
        return Outcome(message, is_new)


@dataclass(frozen=True)
class ResumeStore(Action):
    """End the pause of the whole store, and no other pause."""

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        if (pause := await store.get_pause()) is None:
            return Plan(summary="resume the whole store", no_effect="The store is not paused.")
        return Plan(summary="resume the whole store", notes=[f"It is paused {_describe(pause)}."])

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        was_paused = await store.resume()
        advice = []
        if paused := [queue.name for queue in await store.overview() if queue.paused_by == "queue"]:
            subject = f"queue {paused[0]!r} has" if len(paused) == 1 else f"{pluralize(len(paused), 'queue')} each have"
            advice.append(Advice(f"{subject} a pause that still applies", "run", Command("resume", paused[0])))
        message = "Resumed the whole store." if was_paused else "The store is not paused."
        return Outcome(message, was_paused, is_change=was_paused, advice=advice)


def _describe(pause: Pause) -> str:
    end = "with no end" if pause.until is None else f"until {format_time(pause.until)} UTC"
    return f"{end} ({pause.reason})" if pause.reason else end
