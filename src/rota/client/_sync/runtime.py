"""How the blocking API calls an engine: directly. This is the hand-written counterpart of `_async/runtime.py`."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Annotated, ParamSpec, TypeVar

from rota.client.context import QueueContext
from rota.client.group_commit import Commit
from rota.core.models import ClaimRequest, ClaimResult
from rota.core.notifier import ThreadWaiter
from rota.engines.protocol import Engine, EngineTransaction, Transaction

P = ParamSpec("P")
T = TypeVar("T")

Pending = Annotated[T, "already available"]
"""What calling a function of this API returns."""

IS_ASYNC = False
CANCELLATIONS = ()
Waiter = ThreadWaiter
sleep = time.sleep


def call(runner: Engine | Transaction, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Run an operation of an engine or transaction."""
    return operation(*args, **kwargs)


def claim(context: QueueContext, request: ClaimRequest) -> ClaimResult:
    """Claim jobs."""
    return context.engine.claim(request)


def run_commit(engine: Engine, commit: Commit) -> None:
    """Run a group commit."""
    commit.run()


def begin(engine: Engine) -> EngineTransaction:
    """Begin a transaction."""
    return engine.begin()


def run_protected(function: Callable[[], T], must_stop: Callable[[], bool]) -> T:
    """Call a function. Nothing cancels a thread."""
    return function()


def run_blocking(function: Callable[[], T]) -> T:
    """Run a blocking function."""
    return function()
