"""What a running job writes while replicas do not confirm it, under Sentinel and on a cluster. Contract: K7."""

from __future__ import annotations

import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

import psutil
import pytest
from redis.crc import key_slot

import rota
from rota.engines.valkey import connection, executor
from support.valkey import Cluster, Sentinel, Server
from support.wait import until

pytestmark = pytest.mark.long


class Deployment(NamedTuple):
    url: str
    primary: Server
    replica: Server
    promote: Callable[[], None]
    sentinel: Sentinel | None = None


def with_sentinel(stack: ExitStack) -> Deployment:
    primary = stack.enter_context(closing(Server()))
    replica = stack.enter_context(closing(primary.start_replica()))
    sentinel = stack.enter_context(closing(Sentinel(primary)))

    def promote() -> None:
        replica.execute("REPLICAOF", "NO", "ONE")
        sentinel.execute("SENTINEL", "REMOVE", "mymaster")
        sentinel.execute("SENTINEL", "MONITOR", "mymaster", "127.0.0.1", replica.port, 1)

    return Deployment(sentinel.url(), primary, replica, promote, sentinel)


def with_cluster(stack: ExitStack) -> Deployment:
    cluster = stack.enter_context(closing(Cluster()))
    slot = key_slot(b"store")
    primary = cluster.owner(slot)
    replica = cluster.add_replica(primary)

    def promote() -> None:
        assert replica.execute("CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
        others = [server for server in cluster.servers if server is not primary]
        until(lambda: all(cluster.owner(slot, server) is replica for server in others))

    return Deployment(cluster.url(), primary, replica, promote)


@pytest.fixture(params=[with_sentinel, with_cluster])
def deployment(request: pytest.FixtureRequest) -> Iterator[Deployment]:
    with ExitStack() as stack:
        yield request.param(stack)


@pytest.fixture
def app(deployment: Deployment) -> Iterator[rota.App]:
    with closing(rota.App(deployment.url, replicas=1)) as app:
        yield app


def is_stopped(server: Server) -> bool:
    return bool(psutil.Process(server.process.pid).status() == psutil.STATUS_STOPPED)


def has_unread_enqueue(server: Server) -> bool:
    """Return whether a stopped server's sockets hold more than a small command."""
    with open("/proc/net/tcp") as sockets:
        rows = [line.split() for line in sockets]
    return any(row[1].endswith(f":{server.port:04X}") and int(row[4].partition(":")[2], 16) > 9000 for row in rows)


def run_through_a_stall(app: rota.App, primary: Server, fail_over: Callable[[], None]) -> list[str]:
    """Run a task whose enqueue meets a stalled primary, which `fail_over` resumes. Return its follow-ups' arguments."""
    receipts: list[str] = []
    failovers: list[Future[None]] = []

    @app.task
    def send_receipt(text: str) -> None:
        receipts.append(text)

    @app.task(backoff=0)
    def charge() -> None:
        if not failovers:
            primary.process.send_signal(signal.SIGSTOP)
            until(lambda: is_stopped(primary))
            failovers.append(threads.submit(lambda: until(lambda: has_unread_enqueue(primary)) and fail_over()))
        try:
            send_receipt.enqueue("x" * 10_000)
        finally:
            failovers[0].result()

    with ThreadPoolExecutor() as threads:
        charge.enqueue()
        app.drain(raises=False)
    return receipts


def test_an_enqueue_that_a_replaced_primary_accepts_is_not_lost(deployment: Deployment, app: rota.App) -> None:
    def fail_over() -> None:
        deployment.promote()
        deployment.primary.process.send_signal(signal.SIGCONT)

    assert run_through_a_stall(app, deployment.primary, fail_over)


@pytest.mark.parametrize("deployment", [with_sentinel], indirect=True)
def test_an_enqueue_waits_for_a_failover_in_progress(
    deployment: Deployment, app: rota.App, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The primary resumes after its replica was promoted, but before the sentinels say so."""
    monkeypatch.setattr(connection, "MIN_STALL", 0)
    monkeypatch.setattr(executor, "BRIEF_REPLICATION_TIMEOUT", 0.01)

    def fail_over() -> None:
        deployment.replica.execute("REPLICAOF", "NO", "ONE")
        deployment.primary.process.send_signal(signal.SIGCONT)
        time.sleep(1)
        deployment.promote()

    assert run_through_a_stall(app, deployment.primary, fail_over)


@pytest.mark.parametrize("deployment", [with_sentinel], indirect=True)
def test_a_job_can_enqueue_without_its_replica_and_the_sentinels(deployment: Deployment, app: rota.App) -> None:
    receipt = app.task(name="receipt")(lambda: None)

    @app.task(max_attempts=1)
    def charge() -> None:
        for server in deployment.replica, deployment.sentinel:
            server.crash()
        receipt.enqueue()

    charge.enqueue()

    assert app.drain() == 2


def test_a_missing_replica_stops_no_write_of_a_job(deployment: Deployment, app: rota.App, running: Any) -> None:
    receipts: list[int] = []

    @app.task
    def send_receipt(number: int) -> None:
        receipts.append(number)

    @app.task(max_attempts=1)
    def charge(number: int) -> None:
        send_receipt.enqueue(number)
        with app.store.transaction() as tx:
            send_receipt.using(tx=tx).enqueue(-number)
            rota.current_job().ack(tx=tx)

    app.enqueue_many(map(charge.item, range(1, 21)))
    deployment.replica.crash()
    running(app)

    until(lambda: sorted(receipts) == [*range(-20, 0), *range(1, 21)])
