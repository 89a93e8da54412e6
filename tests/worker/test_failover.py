"""What a running job writes while replicas do not confirm it, under Sentinel and on a cluster. Contract: K7."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any, NamedTuple

import psutil
import pytest
from redis.crc import key_slot

import rota
from support.valkey import Cluster, Sentinel, Server
from support.wait import WAIT_TIMEOUT, until

pytestmark = pytest.mark.long


class Deployment(NamedTuple):
    url: str
    primary: Server
    replica: Server
    promote: Callable[[], None]


def with_sentinel(stack: ExitStack) -> Deployment:
    primary = stack.enter_context(closing(Server()))
    replica = stack.enter_context(closing(primary.start_replica()))
    sentinel = stack.enter_context(closing(Sentinel(primary)))

    def promote() -> None:
        replica.execute("REPLICAOF", "NO", "ONE")
        sentinel.execute("SENTINEL", "REMOVE", "mymaster")
        sentinel.execute("SENTINEL", "MONITOR", "mymaster", "127.0.0.1", replica.port, 1)

    return Deployment(sentinel.url(), primary, replica, promote)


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


def test_an_enqueue_that_a_stalled_primary_accepts_is_not_lost(deployment: Deployment, app: rota.App) -> None:
    primary, receipts = deployment.primary, []

    @app.task
    def send_receipt(text: str) -> None:
        receipts.append(text)

    def fail_over() -> None:
        try:
            until(lambda: has_unread_enqueue(primary))
            deployment.promote()
        finally:
            primary.process.send_signal(signal.SIGCONT)

    failover = threading.Thread(target=fail_over)

    @app.task(backoff=0)
    def charge() -> None:
        if failover.ident is None:
            primary.process.send_signal(signal.SIGSTOP)
            until(lambda: is_stopped(primary))
            failover.start()
        send_receipt.enqueue("x" * 10_000)

    charge.enqueue()
    app.drain(raises=False)
    failover.join(WAIT_TIMEOUT)

    assert receipts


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
