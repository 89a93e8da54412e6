"""Pausing, resuming and configuring queues."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from rota import records
from rota.admin._async import names
from rota.admin._async.actions import Action
from rota.admin.plans import Advice, Outcome, Plan, Refused, describe_place
from rota.admin.selection import Scope
from rota.client import conversions
from rota.client._async import runtime
from rota.client.async_store import AsyncStore
from rota.client.options import given
from rota.model import declared_limits, rows, rules
from rota.utils import units, validation
from rota.utils.commands import Command
from rota.utils.formatting import format_time

LIMIT_LABELS = {
    "max_running": "Concurrency",
    "max_running_per_group": "Concurrency per group",
    "rate": "Rate limit",
    "rate_per_group": "Rate limit per group",
}


@dataclass(frozen=True)
class _PauseAction(Action):
    queue: str
    group: str | None = None

    def __post_init__(self) -> None:
        validation.name(self.queue, "queue")
        validation.optional_name(self.group, "group")


@dataclass(frozen=True)
class Pause(_PauseAction):
    """Pause a queue or one of its groups. Giving an end to a pause that has none needs `replace`."""

    reason: str | None = None
    until: float | None = None
    replace: bool = False

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        await names.check_queue(store, self.queue)
        await names.check_group(store, self.group)
        place = describe_place(self.queue, self.group)
        plan = Plan(summary=f"pause {place}")
        if earlier := await self._earlier_pause(store):
            plan.notes.append(f"It is already paused {_describe_pause(earlier)}. This replaces that pause.")
        return plan

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        place, earlier = describe_place(self.queue, self.group), await self._earlier_pause(store)
        # The reason of a pause from `on_dead="pause"` is all that links the group to its dead job.
        reason = self.reason or (earlier.reason if earlier else None)
        if earlier and (earlier.reason, earlier.until, self.until) == (reason, None, None):
            return Outcome(f"The {place} is already paused {_describe_pause(earlier)}.", False, is_change=False)
        is_new = await store.queue(self.queue).pause(**given(group=self.group), reason=reason, until=self.until)
        message = f"Paused {place}{'' if self.until is None else f' until {format_time(self.until)} UTC'}."
        if earlier:
            message += f" This replaced its pause {_describe_pause(earlier)}."
        return Outcome(message, is_new, queue=self.queue)

    async def _earlier_pause(self, store: AsyncStore) -> rows.Pause | None:
        """Return the pause that this one would replace, or refuse to."""
        earlier = await read_pause(store, self.queue, self.group)
        if earlier and earlier.until is None and self.until is not None and not self.replace:
            place = describe_place(self.queue, self.group)
            raise Refused(
                f"the {place} is already paused {_describe_pause(earlier)}, and would now resume by itself",
                override="replace",
            )
        return earlier


@dataclass(frozen=True)
class Resume(_PauseAction):
    """End the pause of a queue or one of its groups."""

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        place, pause = describe_place(self.queue, self.group), await read_pause(store, self.queue, self.group)
        if pause is None:
            return Plan(summary=f"resume {place}", no_effect=f"The {place} is not paused.")
        notes = [f"It is paused {_describe_pause(pause)}."]
        culprit = rules.find_culprit(pause)
        if culprit is not None and (job := await store.queue(self.queue).get_job(culprit)) and job.state == "dead":
            notes.append(f"Job {culprit} is still dead, so the jobs behind it will overtake it.")
        return Plan(summary=f"resume {place}", notes=notes)

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        place = describe_place(self.queue, self.group)
        advice = []
        if await store.get_pause():
            advice.append(Advice("the whole store is still paused", "run", Command("resume", all=True)))
        if not await store.queue(self.queue).resume(**given(group=self.group)):
            return Outcome(f"The {place} is not paused.", False, is_change=False, advice=advice)
        if self.group is not None and await read_pause(store, self.queue, None):
            advice.append(Advice("the queue itself is still paused", "run", Command("resume", self.queue)))
        return Outcome(f"Resumed {place}.", True, queue=self.queue, advice=advice)


async def read_pause(store: AsyncStore, queue: str, group: str | None) -> rows.Pause | None:
    """Return a queue's or a group's own pause."""
    # `explain` would not do: it gives only the first reason, and a paused queue hides a paused group.
    engine = store.session.engine.queue(queue, {})
    if group is None:
        return (await runtime.call(store.session.engine, engine.stats)).pause
    return (await runtime.call(store.session.engine, engine.explain_input, None, group)).group_pause


async def group_pause(store: AsyncStore, queue: str, group: str) -> records.Pause | None:
    """Like `read_pause`, with times in seconds."""
    row = await read_pause(store, queue, group)
    return None if row is None else conversions.pause(row)


def _describe_pause(pause: rows.Pause) -> str:
    end = "with no end" if pause.until is None else f"until {format_time(units.seconds(pause.until))} UTC"
    return f"{end} ({pause.reason})" if pause.reason else end


@dataclass(frozen=True)
class Configure(Action):
    """Change a queue's options. `None` resets one. `declared` has those that the app is known to declare."""

    queue: str
    changes: Mapping[str, Any]
    declared: Collection[str] = ()

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        await names.check_queue(store, self.queue)
        limits = set(self.changes.get("limits") or ())
        if limits and (unknown := limits - {limit.name for limit in await store.limits()}):
            define = Command("limit", min(unknown), max_running=10)
            raise Refused(f"the limit {min(unknown)!r} does not exist", "define it first, for example with", define)
        options = await store.queue(self.queue).options()
        current = [f"{label.lower()} {options[name]}" for name, label in LIMIT_LABELS.items() if options[name]]
        notes = [f"Current limits: {', '.join(current) or 'none'}."]
        if declared := await self._declared_options(store):
            notes.append(f"Your code declares {_list(declared)}, so a change to that reverts when a worker starts.")
        return Plan(summary=f"update the limits of queue {self.queue!r}", notes=notes)

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        if not self.changes:
            raise Refused("no option was given a new value")
        reverting = await self._declared_options(store) & self.changes.keys()
        await store.configure(self.queue, **self.changes)
        options = await store.queue(self.queue).options()
        stored = {name: "default" if value is None else options[name] for name, value in self.changes.items()}
        values = ", ".join(f"{name}={value}" for name, value in stored.items())
        advice = [Advice(f"your code declares {_list(reverting)}, so that reverts when a worker starts")]
        message = f"Updated queue {self.queue!r}: {values}."
        return Outcome(message, options, queue=self.queue, advice=advice if reverting else ())

    async def _declared_options(self, store: AsyncStore) -> set[str]:
        """Return the options that a starting worker would set, as far as the app and the store know."""
        engine, declared = store.session.engine, set(self.declared)
        for option in declared_limits.OPTIONS:
            entry = await runtime.call(engine, engine.notes.get, declared_limits.note_name(self.queue, option))
            if entry is not None and entry.value != declared_limits.REMOVED:
                declared.add(option)
        # An operator's change erases the entry, but running workers go on reporting what they declare.
        _, workers = await runtime.call(engine, engine.monitoring.workers)
        return declared.union(*(json.loads(row.about).get("limits", {}).get(self.queue, ()) for row in workers))


def _list(options: Collection[str]) -> str:
    return " and ".join(f"the {LIMIT_LABELS.get(name, f'option {name}').lower()}" for name in sorted(options))
