"""The table in docs/reference/limits.md: each figure is accepted, and one more is refused with little memory.

The limits of the CLI's files are in `cli/test_files.py`, and those of the encoder in `serialization/test_size.py`.
"""

from __future__ import annotations

import itertools
import signal
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from typing import Any

import psycopg
import pytest
from psycopg.types.json import Jsonb
from starlette.testclient import TestClient

import rota
import rota.web
from rota.engines.postgres import parameters
from rota.utils import validation
from support.memory import MIB, at_most

INT32 = 2**31 - 1


@pytest.fixture(autouse=True)
def cap_cpu_time() -> Iterator[None]:
    """Interrupt a runaway test. Unlike the clock, CPU time does not depend on the machine's load."""
    previous = signal.signal(signal.SIGPROF, lambda *_: pytest.fail("the test took 30 seconds of CPU time"))
    signal.setitimer(signal.ITIMER_PROF, 30)
    yield
    signal.setitimer(signal.ITIMER_PROF, 0)
    signal.signal(signal.SIGPROF, previous)


@pytest.fixture
def store() -> Iterator[rota.Store]:
    with rota.open("memory://") as store:
        yield store


def nested(depth: int) -> dict[str, Any]:
    return {"a": nested(depth - 1) if depth > 1 else 1}


def cron(length: int) -> str:
    return "0".ljust(length - len("* * * *")) + "* * * *"


def microbatch(store: rota.Store, size: int) -> None:
    @rota.App(store).microbatch(size=size)
    def embed(texts: list[str]) -> None: ...


LIMITS: dict[str, tuple[int, Callable[[rota.Store, int], object]]] = {
    "payload": (MIB, lambda store, n: store.queue("q").enqueue("x" * (n - 2))),
    "nesting": (200, lambda store, n: store.queue("q").enqueue(nested(n))),
    "headers": (65_536, lambda store, n: store.queue("q").enqueue(1, headers={"é": "x" * (n - 2)})),
    "name": (255, lambda store, n: store.queue("q").enqueue(1, group="é" * n)),
    "priority": (INT32, lambda store, n: store.queue("q").enqueue(1, priority=-n)),
    "max_attempts": (INT32, lambda store, n: store.queue("q").enqueue(1, max_attempts=n)),
    "max_running": (INT32, lambda store, n: store.queue("q", max_running=n)),
    "duration": (4 * 10**12, lambda store, n: store.queue("q").enqueue(1, delay=n)),
    "claim_batch": (10**6, lambda store, n: store.queue("q").claim_batch(n=n)),
    "transport's claim_batch": (10**6, lambda store, n: store.transport("t").claim_batch(n=n)),
    "microbatch": (10**6, microbatch),
    "partitions": (16, lambda store, n: store.queue("q", partitions=n)),
    "rate": (10**6, lambda store, n: store.queue("q", rate=f"{n}/s")),
    "redrive": (10_000, lambda store, n: store.queue("q").redrive([1], rate=n)),
    "error filter": (65_536, lambda store, n: store.queue("q").dead_letters(rota.DeadLetterFilter(error="x" * n))),
    "cause filter": (65_536, lambda store, n: store.queue("q").dead_letters(rota.DeadLetterFilter(cause="x" * n))),
    "cron": (1_000, lambda store, n: store.schedules.put("s", cron(n), rota.JobSpec(1, queue="q"))),
    "schedules.next": (10_000, lambda store, n: store.schedules.next("s", n)),
    "notification": (32 * MIB, lambda store, n: store.notify("c", "x" * n)),
}


@pytest.mark.parametrize("name", LIMITS)
def test_limit(store: rota.Store, name: str) -> None:
    figure, use = LIMITS[name]
    use(store, figure)
    with at_most(40 * MIB), pytest.raises((ValueError, rota.PayloadError)):
        use(store, figure + 1)


@pytest.mark.parametrize(("option", "figure"), [("prefix", 100), ("schema", 63)])
def test_namespace_limit(option: str, figure: int, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue("valkey_url" if option == "prefix" else "empty_postgres_url").partition("?")[0]
    extra = {"durability": "snapshot"} if option == "prefix" else {"migrate": True}
    rota.open(url, **extra, **{option: "x" * figure}).close()
    with pytest.raises(ValueError, match=f"1 to {figure}"):
        rota.open(url, **{option: "x" * (figure + 1)})


BULK_CALLS: dict[str, Callable[[rota.Store], tuple[Callable[[Any], object], object]]] = {
    "queue": lambda store: (store.queue("q").enqueue_many, 1),
    "batch": lambda store: (lambda items: store.queue("q").start_batch(items, then=rota.JobSpec(1)), 1),
    "app": lambda store: (rota.App(store).enqueue_many, rota.JobSpec({}, queue="q", name="task")),
    "transport": lambda store: (store.transport("q").publish_many, ("group", 1)),
    "in-memory transport": lambda store: (rota.InMemoryTransport().publish_many, ("group", 1)),
}


@pytest.mark.parametrize("name", BULK_CALLS)
def test_items_of_one_call(store: rota.Store, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    call, item = BULK_CALLS[name](store)
    too_many = [item] * 1_000_001
    with at_most(5 * MIB), pytest.raises(ValueError, match="at most 1,000,000"):
        call(too_many)

    monkeypatch.setattr(validation, "MAX_ITEMS", 100)
    with pytest.raises(ValueError, match="at most 100 "):
        call(itertools.repeat(item, 101))
    assert store.queue("q").jobs() == []
    call([item] * 100)


def test_size_of_a_call_on_postgresql(postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    class Same:
        """Gives every job the same string, so that a gigabyte of payloads takes no memory."""

        text = "x" * MIB

        def encode(self, obj: object) -> str:
            return self.text

        def decode(self, text: str) -> object:
            return None

    with rota.open(postgres_url, codec=Same()) as store:
        queue = store.queue("q", keep_done=60)
        with at_most(20 * MIB), pytest.raises(rota.PayloadTooLarge, match="at most 1072693248 bytes"):
            queue.enqueue_many(range(1024))

        monkeypatch.setattr(parameters, "MAX_CALL_BYTES", 2 * MIB)
        with pytest.raises(rota.PayloadTooLarge):
            queue.enqueue_many(range(2))
        queue.enqueue_many(range(1))
        job = queue.claim_one()
        monkeypatch.setattr(parameters, "MAX_CALL_BYTES", MIB)
        with pytest.raises(rota.PayloadTooLarge):
            job.ack("result")
        assert [job.state for job in queue.jobs()] == ["processing"]


def test_nesting_in_sql(postgres_url: str) -> None:
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url, autocommit=True) as db:
        db.execute("SELECT rota.enqueue('task', %s)", [Jsonb(nested(200))])
        with pytest.raises(psycopg.errors.InvalidParameterValue, match="nested at most 200 levels"):
            db.execute("SELECT rota.enqueue('task', %s)", [Jsonb(nested(201))])
        assert [job.payload for job in store.queue().jobs()] == [nested(200)]


def test_stored_error_is_truncated(store: rota.Store) -> None:
    queue = store.queue("q")
    for size in (65_536, 65_537):
        queue.enqueue(1)
        queue.claim_one().fail("x" * size)
    assert [len(job.last_error.encode()) for job in queue.dead_letters()] == [65_536, 65_536]


@pytest.mark.long
@pytest.mark.parametrize(("size", "is_cut"), [(16 * MIB, False), (16 * MIB + 1, True)])
def test_stream(store: rota.Store, size: int, is_cut: bool) -> None:
    app = rota.App(store)
    talk = app.task(lambda: rota.current_job().emit("x" * (size - 18)), name="talk", max_attempts=1, keep_done=60)
    result = talk.enqueue()
    app.drain()
    assert result.record().state == "done"
    with pytest.raises(rota.StreamTruncated) if is_cut else nullcontext():
        assert [len(entry.value) for entry in result.stream()] == [size - 18]


@pytest.mark.parametrize(
    ("steps", "limit", "state"),
    [(2, 5_000, "done"), (1_001, 1_001, "dead"), pytest.param(1_001, 1_000, "done", marks=pytest.mark.long)],
)
def test_threads_of_parallel(store: rota.Store, steps: int, limit: int, state: str) -> None:
    app = rota.App(store)

    @app.task(keep_done=60)
    def fan_out() -> None:
        rota.current_job().parallel({str(number): lambda: None for number in range(steps)}, limit=limit)

    result = fan_out.enqueue()
    app.drain(raises=False)
    assert result.record().state == state
    assert state == "done" or "at most 1,000 threads" in result.record().last_error


@pytest.mark.parametrize("option", ["group", "headers", "priority", "delay", "unique_key"])
@pytest.mark.parametrize("item", [[0], b"x", "\0"], ids=["list", "bytes", "str"])
def test_errors_quote_only_the_start_of_a_value(store: rota.Store, option: str, item: Any) -> None:
    value = item * 6 * MIB
    with at_most(5 * MIB), pytest.raises((TypeError, ValueError)) as caught:
        store.queue("q").enqueue(1, **{option: value})
    assert len(str(caught.value)) < 300


@pytest.mark.long
@pytest.mark.parametrize(
    ("steps", "size", "state"),
    [(10_000, 1, "done"), (10_001, 1, "dead"), (16, MIB - 1024, "done"), (16, MIB - 2, "dead")],
)
def test_checkpoints(store: rota.Store, steps: int, size: int, state: str) -> None:
    app = rota.App(store)

    @app.task(keep_done=60)
    def collect() -> None:
        for number in range(steps):
            rota.current_job().step(str(number), lambda: "x" * size)

    result = collect.enqueue()
    app.drain(raises=False)
    assert result.record().state == state


@pytest.mark.parametrize(("size", "status"), [(65_536, 303), (65_537, 413)])
def test_dashboard_form(store: rota.Store, size: int, status: int) -> None:
    store.queue("q").enqueue(1)
    client = TestClient(rota.web.app(store, authorize=lambda request, action: True), follow_redirects=False)
    headers = {"Sec-Fetch-Site": "same-origin", "Content-Type": "application/x-www-form-urlencoded"}
    body = "queue=q&padding=".ljust(size, "x")
    assert client.post("/actions/pause", content=body, headers=headers).status_code == status
