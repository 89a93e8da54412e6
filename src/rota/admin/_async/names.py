"""Refusing a typed name that would create a double of a queue or group.

Programs may use any name, and operators must be able to reach those. But a new name that starts or ends with a space
is a slip of the keyboard or the clipboard, and in a listing it looks exactly like the one that was meant.
"""

from __future__ import annotations

from rota.admin.plans import Refused
from rota.client._async import runtime
from rota.client.async_store import AsyncStore
from rota.utils.validation import is_padded


async def check_queue(store: AsyncStore, name: str) -> None:
    """Refuse a padded name, unless such a queue exists."""
    if is_padded(name) and name not in await store.queues():
        raise refusal("queue", name)


async def check_group(store: AsyncStore, name: str | None) -> None:
    """Refuse a padded name, unless such a group exists in some queue."""
    if name is None or not is_padded(name):
        return
    for each in await store.queues():
        queue = store.queue(each)
        state = await runtime.call(store.session.engine, queue.context.engine.explain_input, None, name)
        has_override = any(override.group == name for override in await queue.overrides())
        if state.group_pause or has_override or await queue.jobs(group=name, limit=1):
            return
    raise refusal("group", name)


def refusal(kind: str, name: str) -> Refused:
    """Return the error for a new, padded name."""
    return Refused(f"the {kind} name {name!r} starts or ends with a space or an invisible character: remove it")
