"""Replication and Sentinel failover. Contract: C11, E."""

from __future__ import annotations

import re
import signal
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from typing import Any

import pytest
import redis

import rota
from rota.cli.commands.doctor import find_problems
from support.reserved_ids import reserve
from support.valkey import Sentinel, Server
from support.wait import WAIT_TIMEOUT, until


@pytest.fixture
def primary() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


@pytest.fixture
def replica(primary: Server) -> Iterator[Server]:
    with closing(primary.start_replica()) as server:
        yield server


@pytest.fixture
def sentinel(primary: Server, replica: Server) -> Iterator[Sentinel]:
    with closing(Sentinel(primary)) as server:
        yield server


def payloads(server: Server) -> list[object]:
    with rota.open(server.url()) as store:
        return [job.payload for job in store.queue("mail").jobs()]


def enqueue_replicated(primary: Server) -> None:
    with rota.open(primary.url(), replicas=1) as store:
        store.queue("mail").enqueue("before")


def test_only_replicated_writes_are_confirmed(
    primary: Server, replica: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    with rota.open(primary.url(), replicas=1) as store:
        queue = store.queue("mail")
        queue.enqueue("confirmed")
        replica.execute("REPLICAOF", "NO", "ONE")
        monkeypatch.setattr("rota.engines.valkey.executor.REPLICATION_TIMEOUT", 0.05)
        with pytest.raises(rota.OutcomeUnknown, match="0 of 1 replicas"):
            queue.enqueue("lost")
        with pytest.raises(rota.EngineUnavailable, match="nothing was enqueued"):
            reserve(queue, "refused")

        assert queue.stats().pending == 2
    assert payloads(replica) == ["confirmed"]


@pytest.mark.parametrize("name", ["signal", "cancel", "purge", "resume", "configure", "duplicate"])
def test_a_repeated_call_waits_for_the_replicas_too(
    primary: Server, replica: Server, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    with rota.open(primary.url(), replicas=1) as store:
        queue = store.queue("mail")
        job_id = queue.enqueue("job")
        queue.pause()
        call = {
            "signal": lambda: queue.signal(job_id, "paid", True),
            "cancel": lambda: queue.cancel(job_id),
            "purge": lambda: queue.purge("pending"),
            "resume": queue.resume,
            "configure": lambda: store.configure("mail", max_running=1),
            "duplicate": lambda: queue.enqueue("job", unique_key="key", on_conflict="raise"),
        }[name]
        replica.process.send_signal(signal.SIGSTOP)  # It stays connected, but confirms nothing.
        monkeypatch.setattr("rota.engines.valkey.executor.REPLICATION_TIMEOUT", 0.05)
        with pytest.raises(rota.OutcomeUnknown):
            call()
        store.session.engine.executor.reset()  # The repeat may get any connection.

        with pytest.raises(rota.OutcomeUnknown, match="0 of 1 replicas"):
            call()


def test_clearing_a_replicated_store_leaves_no_extra_key(primary: Server, replica: Server) -> None:
    with rota.open(primary.url(), replicas=1) as store:
        store.queue("mail").enqueue("job")
        store.queue("imports", partitions=2).enqueue("job")
        store.session.engine.transfer.clear()

    assert {key.rpartition(b":")[2] for key in primary.execute("KEYS", "*")} == {b"id_sequence"}


def test_ways_to_address_sentinels(primary: Server, sentinel: Sentinel) -> None:
    primary.execute("CONFIG", "SET", "appendonly", "yes")  # None of these addresses names a durability.
    sentinel.execute("ACL", "SETUSER", "default", ">s3cret")
    live, dead = f"127.0.0.1:{sentinel.port}", "127.0.0.1:1"
    manager = redis.Sentinel([("127.0.0.1", sentinel.port)], sentinel_kwargs={"password": "s3cret"})
    with (
        manager.sentinels[0],
        rota.open(f"redis+sentinel://{dead},{live}/mymaster/2?sentinel_password=s3cret") as native,
        rota.open(
            f"sentinel://{dead}/2;sentinel://{live}/2", master_name="mymaster", sentinel_password="s3cret"
        ) as celery,
        rota.open(manager.master_for("mymaster", db=2)) as own_client,
        rota.open(primary.url(2)) as direct,
    ):
        for store in native, celery, own_client:
            store.queue("mail").enqueue("job")

        assert direct.queue("mail").stats().pending == 3


def test_unknown_master_name(sentinel: Sentinel) -> None:
    with pytest.raises(rota.EngineUnavailable, match="'other'"):
        rota.open(sentinel.url().replace("mymaster", "other"), connect_timeout=0.1)


@pytest.mark.long
def test_call_waits_for_the_election(primary: Server, replica: Server, sentinel: Sentinel) -> None:
    enqueue_replicated(primary)
    with rota.open(sentinel.url(), connect_timeout=WAIT_TIMEOUT) as store:
        sentinel.crash_primary()
        store.queue("mail").enqueue("after")

    assert payloads(replica) == ["before", "after"]


def test_write_refused_by_a_demoted_primary_is_retried(primary: Server, replica: Server, sentinel: Sentinel) -> None:
    enqueue_replicated(primary)
    with rota.open(sentinel.url()) as store:
        replica.execute("REPLICAOF", "NO", "ONE")
        sentinel.execute("SENTINEL", "REMOVE", "mymaster")
        sentinel.execute("SENTINEL", "MONITOR", "mymaster", "127.0.0.1", replica.port, 1)
        primary.execute("REPLICAOF", "127.0.0.1", replica.port)

        store.queue("mail").enqueue("after")

    assert payloads(replica) == ["before", "after"]


def test_writes_leave_an_old_primary_that_still_accepts_them(replica: Server, sentinel: Sentinel) -> None:
    with rota.open(sentinel.url()) as store:
        replica.execute("REPLICAOF", "NO", "ONE")
        sentinel.execute("SENTINEL", "REMOVE", "mymaster")
        sentinel.execute("SENTINEL", "MONITOR", "mymaster", "127.0.0.1", replica.port, 1)

        until(lambda: store.queue("mail").enqueue("after") and payloads(replica))


def fail_over_coordinated(primary: Server, sentinel: Sentinel) -> None:
    reply = sentinel.execute("SENTINEL", "FAILOVER", "mymaster", "COORDINATED")
    if "wrong number of arguments" in str(reply):  # Only Valkey 9 has it.
        fail_over_with_a_pause(primary, sentinel)
    else:
        assert reply == b"OK"


def fail_over_with_a_pause(primary: Server, sentinel: Sentinel) -> None:
    def has_caught_up() -> bool:
        return len(set(re.findall(rb"(?:,|master_repl_)offset[=:](\d+)", primary.execute("INFO", "replication")))) == 1

    primary.execute("CLIENT", "PAUSE", 600_000, "WRITE")
    until(has_caught_up)
    assert sentinel.execute("SENTINEL", "FAILOVER", "mymaster") == b"OK"
    until(lambda: sentinel.primary_port() != primary.port)
    primary.execute("REPLICAOF", "127.0.0.1", sentinel.primary_port())
    primary.execute("CLIENT", "UNPAUSE")


@pytest.mark.long
@pytest.mark.parametrize("fail_over", [fail_over_coordinated, fail_over_with_a_pause])
def test_planned_failover_loses_no_job(primary: Server, replica: Server, fail_over: Any) -> None:
    acknowledged: list[int] = []
    with (
        closing(primary.start_replica()),
        closing(Sentinel(primary, replicas=2)) as sentinel,
        rota.open(sentinel.url(), replicas=1) as store,
        ThreadPoolExecutor() as threads,
    ):
        assert any("COORDINATED" in warning for warning in find_problems(store.diagnostics()))

        def enqueue(count: int) -> None:
            for _ in range(count):
                with suppress(rota.OutcomeUnknown, rota.EngineUnavailable):
                    acknowledged.append(store.queue("mail").enqueue("job"))
                time.sleep(0.01)

        enqueue(10)
        failover = threads.submit(fail_over, primary, sentinel)
        until(
            lambda: enqueue(1) or (failover.done() and (failover.result() or sentinel.primary_port() != primary.port))
        )
        count = len(acknowledged)
        until(lambda: enqueue(1) or len(acknowledged) > count + 50)

        with rota.open(sentinel.url()) as reader:
            assert {job.id for job in reader.queue("mail").jobs(limit=100_000)} >= set(acknowledged)
            primary.crash()
            count = len(acknowledged)
            until(lambda: enqueue(1) or len(acknowledged) > count)


@pytest.mark.long
@pytest.mark.parametrize(("required", "warning"), [(0, "asynchronous"), (1, None), (2, "1 of 2 required")])
def test_doctor_compares_required_and_connected_replicas(
    primary: Server, replica: Server, required: int, warning: str | None
) -> None:
    with rota.open(primary.url(), replicas=required) as store:
        warnings = [text for text in find_problems(store.diagnostics()) if "replica" in text]

    assert len(warnings) == (warning is not None)
    assert warning is None or warning in warnings[0]
