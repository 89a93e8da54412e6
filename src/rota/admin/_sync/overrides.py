# Generated from _async/overrides.py by tools/generate.py. Do not edit.
"""Changing the limits of one group."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any

from rota.admin._sync import names
from rota.admin._sync.actions import Action
from rota.admin.plans import Outcome, Plan, Refused, describe_place
from rota.admin.selection import Scope
from rota.client import conversions, options
from rota.client._sync import runtime
from rota.client._sync.store import check_override
from rota.client.stores import Store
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

    def plan(self, store: Store, confirmed: Scope | None = None) -> Plan:
        names.check_queue(store, self.queue)
        names.check_group(store, self.group)
        try:
            check_override(store.queue(self.queue).context, self.group, options.queue_options(**self.changes))
        except ValueError as error:
            raise Refused(str(error)) from None
        place, limits = describe_place(self.queue, self.group), self._describe_limits(store)
        return Plan(summary=f"update the limits of {place}", notes=[f"Current limits: {limits}."])

    def apply(self, store: Store, plan: Plan) -> Outcome:
        if not self.changes:
            raise Refused("no limit was given a new value")
        store.configure(self.queue, group=self.group, **self.changes)
        place, limits = describe_place(self.queue, self.group), self._describe_limits(store)
        override = read_override(store, self.queue, self.group)
        return Outcome(f"Updated {place}: {limits}.", asdict(override), queue=self.queue)

    def _describe_limits(self, store: Store) -> str:
        limits = describe_limits(store, self.queue, self.group)
        return ", ".join(f"{label.lower()} {limits[name]}" for name, label in GROUP_LIMIT_LABELS.items())


def read_override(store: Store, queue: str, group: str) -> GroupOverride:
    """Return a group's override, which is empty if it has none."""
    found = runtime.call(store.session.engine, store.queue(queue).context.engine.overrides, group)
    return conversions.override(found[0] if found else Override(group))


def describe_limits(store: Store, queue: str, group: str) -> dict[str, str]:
    """Return each limit that applies to a group, and say if it is only the queue's."""
    own, shared = asdict(read_override(store, queue, group)), store.queue(queue).options()
    if shared["ordered"]:
        own["max_running"] = None
    if shared["transport"]:
        own["rate"] = None
    return {
        name: str(own[name] or f"{shared[f'{name}_per_group'] or 'unlimited'} (the queue's)")
        for name in GROUP_LIMIT_LABELS
    }
