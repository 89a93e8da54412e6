"""The app whose job, micro-batch or hook runs in the current context. Workers set it."""

from contextvars import ContextVar
from typing import Protocol


class RunningApp(Protocol):
    """What a store needs from an app's registry."""

    def has_opened(self, store_id: str) -> bool:
        """Return whether the app's own store is open, and is this one."""
        ...


running_app: ContextVar[RunningApp | None] = ContextVar("rota_running_app", default=None)
