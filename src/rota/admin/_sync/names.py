# Generated from _async/names.py by tools/generate.py. Do not edit.
"""Refusing a typed name that would create a double of a queue or group.

Programs may use any name, and operators must be able to reach those. But a new name that starts or ends with a space
is a slip of the keyboard or the clipboard, and in a listing it looks exactly like the one that was meant.
"""

from __future__ import annotations

from rota.admin.plans import Refused
from rota.client._sync import runtime
from rota.client.stores import Store
from rota.utils.validation import is_padded


def check_queue(store: Store, name: str) -> None:
    """Refuse a padded name, unless such a queue exists."""
    if is_padded(name) and name not in store.queues():
        raise refusal("queue", name)


def check_group(store: Store, name: str | None) -> None:
    """Refuse a padded name, unless such a group exists in some queue."""
    if name is None or not is_padded(name):
        return
    for each in store.queues():
        queue = store.queue(each)
        state = runtime.call(store.session.engine, queue.context.engine.explain_input, None, name)
        has_override = any(override.group == name for override in queue.overrides())
        if state.group_pause or has_override or queue.jobs(group=name, limit=1):
            return
    raise refusal("group", name)


def refusal(kind: str, name: str) -> Refused:
    """Return the error for a new, padded name."""
    return Refused(f"the {kind} name {name!r} starts or ends with a space or an invisible character: remove it")
