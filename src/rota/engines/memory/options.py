"""Storing and changing queue options and the overrides of groups."""

from __future__ import annotations

from typing import Any

from rota.engines.memory import limits
from rota.engines.memory.state import QueueState, StoreState
from rota.model import rules
from rota.model.rows import Override


def declare(store: StoreState, queue: QueueState, options: dict[str, Any]) -> None:
    """Store a handle's options, or raise `ValueError` if they conflict with the stored ones."""
    configure(store, queue, rules.merge_options(queue.name, queue.explicit_options, options))


def configure(store: StoreState, queue: QueueState, changes: dict[str, Any]) -> None:
    """Change a queue's options. `None` restores an option's default."""
    explicit = {name: value for name, value in (queue.explicit_options | changes).items() if value is not None}
    if explicit == queue.explicit_options:
        return
    options = rules.resolve_options(explicit)
    if unknown := set(options.limits) - store.limits.keys():
        raise rules.unknown_limit(queue.name, unknown)
    if queue.live_count and (error := rules.nonempty_queue_error(queue.name, queue.explicit_options, explicit)):
        raise error

    queue.explicit_options, queue.options = explicit, options
    _attach_limits(store, queue)
    queue.clamp_rates()
    for group in queue.groups.values():
        queue.update_head(group)


def configure_group(store: StoreState, queue: QueueState, group: str, changes: dict[str, Any]) -> None:
    """Change a group's override. `None` restores the queue's limit."""
    override = queue.overrides.pop(group, Override(group))._replace(**changes)
    if override != Override(group):
        queue.overrides[group] = override
    queue.clamp_rate(group)


def list_overrides(store: StoreState, queue: QueueState, group: str | None = None) -> list[Override]:
    """Return the overrides sorted by group, or only that of one group."""
    return sorted(override for override in queue.overrides.values() if group in (None, override.group))


def _attach_limits(store: StoreState, queue: QueueState) -> None:
    options = queue.options
    for limit in queue.limits:
        limit.queues.discard(queue.name)
    limits.update(queue.own_limit, options.max_running, options.rate, store.now)
    queue.limits = [queue.own_limit] if options.max_running or options.rate else []
    queue.limits += [store.limits[name] for name in options.limits]
    for limit in queue.limits:
        limit.queues.add(queue.name)
