"""When and where a worker copies, encodes and frees a result. Contract: K14."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pydantic
import pytest

import rota
from rota.worker import announcer, watchdog
from rota.worker.observability import health_server
from support.faults import Faults
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, as_style, counts

pytestmark = MEMORY


@pytest.fixture
def proceed(running: Any) -> Iterator[threading.Event]:
    """An event that is set before the workers stop."""
    yield (event := threading.Event())
    event.set()


@pytest.mark.parametrize("shape", ["flat", "nested", "local class"])
@pytest.mark.parametrize("kind", ["sync", "async", "micro-batch"])
def test_reused_object_is_stored_as_it_was_returned(
    store: rota.Store, running: Any, proceed: threading.Event, kind: str, shape: str
) -> None:
    @dataclass
    class Row:
        numbers: list[int]

    faults, app, numbers, hooked = Faults(store), rota.App(store), [0], dict[int, Any]()
    wrap: Any = {"flat": lambda value: value, "nested": lambda value: {"rows": value}, "local class": Row}[shape]
    result = wrap(numbers)

    def fill(number: Any) -> Any:
        numbers[0] = number
        return result

    def fill_batch(items: list[int]) -> Any:
        return [fill(items[0])]

    function: Any = fill_batch if kind == "micro-batch" else as_style(kind, fill)
    if shape == "local class":
        function.__annotations__["return"] = list[Row] if kind == "micro-batch" else Row
    define: Any = app.microbatch(size=1, name="fill", keep_done=60) if kind == "micro-batch" else None
    task = (define or app.task(name="fill", keep_done=60))(function)
    app.on_success(lambda job, result: hooked.update({job.id: result}))
    # While the first settlement is in flight, the later jobs finish.
    faults.fails["settle"] = lambda args: None if proceed.wait(FOREVER) else TimeoutError()
    jobs = app.enqueue_many(task.item(number) for number in range(3))
    worker = running(app, concurrency=3 if kind == "micro-batch" else 1, burst=True)
    until(lambda: app.health().unrecorded == 3)
    proceed.set()
    worker.join()

    expected = [wrap([number]) for number in range(3)]
    assert [job.get(wait=0) for job in jobs] == [hooked[job.id] for job in jobs] == expected


def test_middleware_can_complete_a_result(store: rota.Store) -> None:
    app, report = rota.App(store), {"rows": 3}

    @app.around
    def close() -> Iterator[None]:
        yield
        report["closed"] = 1

    job = app.task(lambda: report, name="count", keep_done=60).enqueue()
    app.run(burst=True)
    assert job.get(wait=0) == {"rows": 3, "closed": 1}


@dataclass
class Link:
    path: str
    token: str = ""

    def __reduce__(self) -> Any:
        return Link, (self.path,)


@dataclass
class Export:
    path: str

    def __del__(self) -> None:
        if "is_owner" in vars(self):  # Unlike a pickled copy, a decoded one has only the fields.
            DELETED.append(self.path)


DELETED: list[str] = []


def test_result_is_not_replaced_by_a_lossy_copy(store: rota.Store) -> None:
    app = rota.App(store)

    @app.task
    def share() -> Link:
        return Link("/report", "t-1")

    job = share.enqueue()
    app.run(burst=True)
    assert job.get(wait=0) == Link("/report", "t-1")


def test_result_with_a_finalizer_is_not_copied(store: rota.Store) -> None:
    app = rota.App(store)
    DELETED.clear()

    @app.task
    def export() -> list[Export]:
        vars(file := Export("report.csv"))["is_owner"] = True
        return [file]

    export.enqueue()
    app.run(burst=True)
    until(lambda: DELETED)
    assert DELETED == ["report.csv"]


@dataclass
class Codec(rota.JsonCodec):
    on_result: Callable[[], object] = field(repr=False)

    def encode(self, obj: Any) -> str:
        if obj == "large":
            self.on_result()
        return super().encode(obj)


def status(app: rota.App, path: str) -> int:
    assert app.health_address is not None
    url = f"http://127.0.0.1:{app.health_address[1]}{path}"
    try:
        with build_opener(ProxyHandler({})).open(url, timeout=WAIT_TIMEOUT):
            return 200
    except HTTPError as error:
        with error:
            return error.code


@pytest.mark.parametrize("cause", ["codec", "serializer", "result's finalizer", "variable's finalizer"])
def test_hanging_code_holds_up_no_other_queue_and_fails_the_probes(
    running: Any, proceed: threading.Event, monkeypatch: pytest.MonkeyPatch, url: str, cause: str
) -> None:
    monkeypatch.setattr(announcer, "MAX_BACKLOG", 5)
    monkeypatch.setattr(watchdog, "SLOW_CALL_THRESHOLD", 0.1)
    monkeypatch.setattr(health_server, "MAX_BLOCKAGE", 0.1)
    monkeypatch.setattr("rota.worker.observability.logs._emit", lambda *args: None)  # Records would keep the variable.
    is_hanging = threading.Event()

    def hang() -> int:
        is_hanging.set()
        return int(proceed.wait(FOREVER))

    class Handle:
        def __del__(self) -> None:
            hang()

    class Rows(pydantic.BaseModel):
        count: int

        @pydantic.field_serializer("count")
        def count_slowly(self, count: int) -> int:
            return hang()

    app = rota.App(url, codec=Codec(hang) if cause == "codec" else None)

    def report() -> Any:
        if cause == "variable's finalizer":
            _handle = Handle()
            raise LookupError
        return "large" if cause == "codec" else Rows(count=1) if cause == "serializer" else Handle()

    report.__annotations__["return"] = Rows if cause == "serializer" else Any
    report = app.task(report, queue="reports", max_attempts=1, keep_done=0 if "finalizer" in cause else 60)

    mail = app.task(lambda: None, name="mail", queue="mail")
    running(app, health=0)
    report.enqueue()
    assert is_hanging.wait(WAIT_TIMEOUT)
    for done in range(1, 11):
        mail.enqueue()
        until(lambda done=done: {queue.name: queue.acked for queue in app.health().queues}["mail"] == done)
    until(lambda: status(app, "/readyz") == status(app, "/healthz") == 503)

    proceed.set()
    until(lambda: status(app, "/readyz") == status(app, "/healthz") == 200)


def test_codec_gets_one_thread_outside_the_timeout(
    running: Any, proceed: threading.Event, monkeypatch: pytest.MonkeyPatch, url: str
) -> None:
    monkeypatch.setattr(watchdog, "SLOW_CALL_THRESHOLD", 0.6)
    calls: list[None] = []
    app = rota.App(url, codec=Codec(lambda: (calls.append(None), proceed.wait(FOREVER))))
    for queue in "ab":
        app.task(lambda: "large", name=queue, queue=queue, keep_done=60, timeout=0.5).enqueue()

    running(app)
    until(lambda: app.health().unrecorded == 2 and app.health().blocked_by)
    assert len(calls) == 1

    proceed.set()
    until(lambda: counts(app) == {"acked": 2})
