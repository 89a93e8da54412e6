"""The transport's conformance tests hold whichever way its events are stored. Contract: T."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack
from importlib import import_module
from typing import Any

import pytest

import rota
from rota.testing import ManualClock

# These only check how `publish` words its errors.
_VALIDATION = ("test_every_event_has_a_group", "test_invalid_event_fails_its_whole_batch")
globals().update(
    (name, test)
    for name, test in vars(import_module("conformance.suite.transport")).items()
    if name.startswith("test_") and name not in _VALIDATION
)


class RoutedTransport:
    """A transport whose events bypass its handle."""

    def __init__(self, transport: Any, producer: rota.Store, name: str, *, in_transaction: bool) -> None:
        self._transport, self._producer, self._name = transport, producer, name
        self._in_transaction = in_transaction

    def publish(self, group: str, event: Any, priority: int = 0, **options: Any) -> int:
        if not self._in_transaction:
            return self._producer.queue(self._name).enqueue(event, group=group, priority=priority, **options)
        with self._producer.transaction() as tx:
            return tx.enqueue(self._name, event, group=group, priority=priority, **options)

    def publish_many(self, events: Iterable[Any]) -> list[int]:
        specs = (rota.JobSpec(event, group=group, priority=rest[0] if rest else 0) for group, event, *rest in events)
        with ExitStack() as stack:
            tx = stack.enter_context(self._producer.transaction()) if self._in_transaction else None
            return self._producer.queue(self._name).enqueue_many(specs, tx=tx)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


@pytest.fixture(
    params=["memory", *(pytest.param(name, marks=pytest.mark.long) for name in ("sqlite", "postgresql", "valkey"))]
)
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def open_store(url: str, clock: ManualClock) -> Iterator[Callable[..., Any]]:
    with ExitStack() as stack:
        yield lambda: stack.enter_context(rota.open(url, clock=clock))


@pytest.fixture(params=["queue", "transaction", "other client"])
def store(request: pytest.FixtureRequest, open_store: Callable[..., Any]) -> Any:
    store = open_store()
    open_transport = store.transport

    def transport(name: str, **options: Any) -> RoutedTransport:
        handle, producer = open_transport(name, **options), store
        if request.param == "other client":
            handle.claim()  # Others learn of a transport from its first write.
            producer = open_store()
        return RoutedTransport(handle, producer, name, in_transaction=request.param == "transaction")

    store.transport = transport
    return store


@pytest.fixture
def transport(store: Any) -> Any:
    return store.transport("events")
