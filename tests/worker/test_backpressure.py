"""A full server or a missing replica stops producers, but no worker. Contract: K7."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import rota
from support.valkey import Server
from support.wait import until
from support.workers import is_empty

app = rota.App(task_defaults={"max_attempts": 1, "keep_done": 60})
app.queue("ledger", ordered=True, rate="1000/s")


@app.task(queue="ledger")
def child() -> None: ...


@app.task
def in_thread() -> None:
    job = rota.current_job()
    job.gather("parts", [child.item()])
    job.emit("token")
    app.store.queue("ledger").signal(child.enqueue().id, "go", 1)
    app.start_batch([child.item()], then=child.item())
    app.store.queue("ledger").enqueue({}, name=child.name)
    with app.store.transaction() as tx:
        child.using(tx=tx).enqueue()
    with app.store.transaction() as tx:
        job.ack(tx=tx)


@app.task
async def in_task() -> None:
    await child.aenqueue()


@app.task(processes=True)
def in_process() -> None:
    child.enqueue()


@app.microbatch(size=2, wait=0.01, max_attempts=2)
def in_microbatch(items: list[int]) -> None:
    child.enqueue()


@pytest.fixture
def server() -> Iterator[Server]:
    with closing(Server()) as server, closing(app):
        yield server


@pytest.mark.long
@pytest.mark.parametrize("fault", ["full", "full, without functions", "missing replica"])
def test_only_producers_are_refused(server: Server, running: Any, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    app.bind(server.url())
    results = [in_thread.enqueue(), in_task.enqueue(), in_process.enqueue(), in_microbatch.enqueue(1)]
    app.close()
    if fault == "missing replica":
        monkeypatch.setattr("rota.engines.valkey.executor.REPLICATION_TIMEOUT", 0.05)
        monkeypatch.setattr("rota.engines.valkey.executor.BRIEF_REPLICATION_TIMEOUT", 0.001)
        app.bind(server.url(), replicas=1)
    else:
        server.execute("CONFIG", "SET", "maxmemory", 1)
        app.bind(server.url(), functions=fault == "full")

    worker = running(app)
    assert [result.get(wait=60) for result in results] == [None] * 4
    until(lambda: is_empty(app.store.queue("ledger")))
    worker.stop()

    assert app.store.queue("ledger").stats().dead == 0
    refusal = rota.OutcomeUnknown if fault == "missing replica" else rota.EngineFull
    with pytest.raises(refusal):
        child.enqueue()
    with pytest.raises(refusal), app.store.transaction() as tx:
        child.using(tx=tx).enqueue()


def test_job_of_another_store_is_a_producer(server: Server) -> None:
    with closing(rota.App("memory://")) as other, rota.open(server.url()) as full:
        server.execute("CONFIG", "SET", "maxmemory", 1)

        @other.task
        def forward() -> None:
            full.queue().enqueue("job")

        forward.enqueue()
        with pytest.raises(rota.EngineFull):
            other.drain_one()
