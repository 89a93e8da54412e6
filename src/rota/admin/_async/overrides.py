"""Changing the limits of one group."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

from rota.admin._async import names
from rota.admin._async.actions import Action
from rota.admin.plans import Outcome, Plan, Refused, describe_place
from rota.admin.selection import Scope
from rota.client import conversions, options
from rota.client._async import runtime
from rota.client._async.store import check_override
from rota.client.async_store import AsyncStore
from rota.model.rows import Override
from rota.records import GroupOverride
from rota.utils import validation

GROUP_LIMIT_LABELS = {"max_running": "Concurrency", "rate": "Rate limit"}


@dataclass(frozen=True)
class ConfigureGroup(Action):
    """Override a group's `max_running` or `rate`. `None` restores the queue's limit."""

    queue: str
    group: str
    changes: Mapping[str, Any]

    def __post_init__(self) -> None:
        validation.name(self.queue, "queue")
        validation.name(self.group, "group")

    async def plan(self, store: AsyncStore, confirmed: Scope | None = None) -> Plan:
        await names.check_queue(store, self.queue)
        await names.check_group(store, self.group)
        try:
            await check_override(store.queue(self.queue).context, self.group, options.queue_options(**self.changes))
        except ValueError as error:
            raise Refused(str(error)) from None
        place, limits = describe_place(self.queue, self.group), await self._describe_limits(store)
        return Plan(summary=f"update the limits of {place}", notes=[f"Current limits: {limits}."])

    async def apply(self, store: AsyncStore, plan: Plan) -> Outcome:
        if not self.changes:
            raise Refused("no limit was given a new value")
        await store.configure(self.queue, group=self.group, **self.changes)
        place, limits = describe_place(self.queue, self.group), await self._describe_limits(store)
        override = await read_override(store, self.queue, self.group)
        return Outcome(f"Updated {place}: {limits}.", asdict(override), queue=self.queue)

    async def _describe_limits(self, store: AsyncStore) -> str:
        limits = await describe_limits(store, self.queue, self.group)
        return ", ".join(f"{label.lower()} {limits[name]}" for name, label in GROUP_LIMIT_LABELS.items())


async def read_override(store: AsyncStore, queue: str, group: str) -> GroupOverride:
    """Return a group's override, which is empty if it has none."""
    found = await runtime.call(store.session.engine, store.queue(queue).context.engine.overrides, group)
    return conversions.override(found[0] if found else Override(group))


async def describe_limits(store: AsyncStore, queue: str, group: str) -> dict[str, str]:
    """Return each limit that applies to a group, and say if it is only the queue's."""
    own, shared = asdict(await read_override(store, queue, group)), await store.queue(queue).options()
    if shared["ordered"]:
        own["max_running"] = None
    if shared["transport"]:
        own["rate"] = None
    return {
        name: str(own[name] or f"{shared[f'{name}_per_group'] or 'unlimited'} (the queue's)")
        for name in GROUP_LIMIT_LABELS
    }
