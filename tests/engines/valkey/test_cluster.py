"""Three primaries, whose slots move."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from typing import Any

import pytest
from rota.engines.valkey.cluster import slot_of

import rota
from rota import JobSpec
from rota.core.units import MICROSECONDS
from rota.engines.valkey.partitions import list_prefixes, of_text
from support.valkey import Cluster
from support.wait import PATIENCE, until


@pytest.fixture(scope="module")
def running_cluster() -> Iterator[Cluster]:
    cluster = Cluster()
    yield cluster
    cluster.close()


@pytest.fixture
def cluster(running_cluster: Cluster) -> Cluster:
    running_cluster.clear()
    return running_cluster


def test_slots() -> None:
    """The examples of the cluster's specification."""
    assert slot_of("123456789") == 0x31C3 % 16384
    assert slot_of("{user1000}.following") == slot_of("{user1000}.followers") == slot_of("user1000")
    assert slot_of("foo{}{bar}") != slot_of("bar")


def test_urls_of_clusters() -> None:
    with pytest.raises(ValueError, match="only the database 0"):
        rota.open("valkey+cluster://one:6379,two:6379/1")


def test_partitions_lie_on_all_servers(cluster: Cluster) -> None:
    """Contract: L12."""
    with rota.open(cluster.url()) as store:
        queue = store.queue("imports", partitions=16)
        ids = [queue.enqueue(number, group=f"customer-{number}") for number in range(100)]
        owners = {cluster.owner(slot_of(prefix)).port for prefix in list_prefixes("imports", 16)}
        assert len(owners) == 3

        jobs = queue.claim_batch("worker", 100)
        assert sorted(job.id for job in jobs) == sorted(ids)
        assert queue.ack_batch(jobs, "worker") == 100
        assert queue.stats().pending == queue.stats().processing == 0


def test_queues_without_partitions_change_in_one_transaction(cluster: Cluster) -> None:
    """Contract: X1."""
    with rota.open(cluster.url()) as store:
        store.queue("mail").enqueue("x")
        job = store.queue("mail").claim_one("worker")
        assert job is not None
        with store.transaction() as tx:
            store.queue("bills").enqueue("y", tx=tx)
            job.ack(tx=tx)
        assert (store.queue("mail").jobs(), len(store.queue("bills").jobs())) == ([], 1)


def test_a_transaction_in_one_partition(cluster: Cluster) -> None:
    """Contract: L12, X1."""
    with rota.open(cluster.url()) as store:
        queue = store.queue("imports", partitions=16)
        with store.transaction() as tx:
            queue.enqueue_many([JobSpec(number, group="customer") for number in range(3)], tx=tx)
            tx.notify("imports", "new")
        assert queue.stats().pending == 3


@pytest.mark.parametrize(
    "change",
    [
        lambda store, queue, tx: queue.enqueue_many([JobSpec(n, group=f"customer-{n}") for n in range(9)]),
        lambda store, queue, tx: queue.enqueue_batch([1, 2], then=JobSpec("end")),
        lambda store, queue, tx: store.queue("mail").enqueue_batch([1, 2], then=JobSpec("end", queue="imports")),
        lambda store, queue, tx: store.schedules.put("nightly", "0 3 * * *", JobSpec("x", queue="imports")),
    ],
    ids=["several groups", "a batch", "a callback", "a schedule"],
)
def test_what_needs_several_servers_is_refused(cluster: Cluster, change: Callable[..., Any]) -> None:
    """Contract: L12."""
    with rota.open(cluster.url()) as store:
        queue = store.queue("imports", partitions=16)
        queue.enqueue("first")
        with pytest.raises(rota.TransactionError, match=r"different servers of the cluster, so nothing was changed"):
            change(store, queue, None)
        assert queue.stats().pending == 1
        assert store.queue("mail").stats().pending == 0


def test_a_transaction_on_several_servers_is_refused(cluster: Cluster) -> None:
    """Contract: L12, X1."""
    with rota.open(cluster.url()) as store:
        queue = store.queue("imports", partitions=16)
        with store.transaction() as tx:
            store.queue("mail").enqueue("x", tx=tx)
            with pytest.raises(rota.TransactionError, match=r"'store' and 'imports\.\d+'"):
                queue.enqueue("y", tx=tx)
        assert (store.queue("mail").stats().pending, queue.stats().pending) == (1, 0)


def test_a_server_that_may_delete_jobs_is_refused(cluster: Cluster) -> None:
    """Also if another server of the cluster has answered first."""
    wrong = cluster.owner(slot_of("rota:{imports.0}:"))
    wrong.execute("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    try:
        with pytest.raises(rota.EngineUnavailable, match=r"allkeys-lru.*noeviction"), rota.open(cluster.url()) as store:
            store.queue("imports", partitions=16).enqueue("x")
    finally:
        wrong.execute("CONFIG", "SET", "maxmemory-policy", "noeviction")


# -- Waiting -----------------------------------------------------------------------------------------------------------


def test_an_idle_worker_asks_each_partition_about_once_a_second(cluster: Cluster) -> None:
    """Contract: X8."""
    with rota.open(cluster.url()) as store, ThreadPoolExecutor() as threads:
        queue = store.queue("imports", partitions=8)
        found = threads.submit(queue.claim_one, "worker", wait=PATIENCE)
        until(lambda: store.session.notifier.state == "listening")
        time.sleep(0.5)
        before, began = sum(server.calls() for server in cluster.servers), time.monotonic()
        time.sleep(3)
        calls = sum(server.calls() for server in cluster.servers) - before
        seconds = time.monotonic() - began
        queue.enqueue("x")
        assert found.result() is not None
    assert calls <= 8 * (seconds / 0.9 + 1)


@pytest.mark.parametrize("is_lost", [False, True], ids=["wake-ups arrive", "wake-ups are lost"])
def test_a_waiting_claim_finds_jobs_of_each_partition(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch, is_lost: bool
) -> None:
    """Contract: X7."""
    with rota.open(cluster.url()) as store, rota.open(cluster.url()) as other, ThreadPoolExecutor() as threads:
        queue = store.queue("imports", partitions=4)
        assert queue.claim_one() is None
        if is_lost:
            monkeypatch.setattr(store.session.notifier, "receive", lambda name, payload: None)
        else:
            monkeypatch.setattr("rota.client._sync.waiting.POLL", PATIENCE)
            monkeypatch.setattr("rota.engines.valkey.foresight._VALIDITY", PATIENCE * MICROSECONDS)
        for prefix in list_prefixes("imports", 4):
            group = next(str(n) for n in count() if of_text(list_prefixes("imports", 4), str(n)) == prefix)
            found = threads.submit(queue.claim_batch, "worker", 5, wait=PATIENCE)
            until(lambda: store.session.notifier.state == "listening")
            time.sleep(0.1)
            other.queue("imports").enqueue(group, group=group)
            assert [job.payload for job in found.result()] == [group]


# -- Slots that move ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_broken", [False, True], ids=["product", "calls that name only one key"])
def test_a_call_waits_until_the_slot_has_moved(cluster: Cluster, is_broken: bool) -> None:
    """Contract: C11."""
    with rota.open(cluster.url()) as store, ThreadPoolExecutor() as threads:
        queue = store.queue("mail")
        queue.enqueue_many(range(3))
        store.session.engine.runner._functions._is_cluster = not is_broken
        calls = []

        def enqueue() -> None:
            calls.append(threads.submit(queue.enqueue, 3))
            if is_broken:
                until(calls[0].done)

        cluster.move(slot_of("rota:{store}:"), b"rota:{store}:line:mail:line", enqueue)
        is_refused = calls[0].exception() is not None
        stored, claimable = len(queue.jobs()), len(queue.claim_batch("worker", 9))

    # The broken queue has a job that no worker will ever get.
    assert (is_refused, stored, claimable) == ((True, 4, 3) if is_broken else (False, 4, 4))


@pytest.mark.parametrize("way", ["key by key", "at once"])
def test_slots_move_while_workers_run(cluster: Cluster, way: str) -> None:
    """After 10 moves, nothing is lost or doubled, and no group is over its limit. Contract: L3, L12, Q13."""
    move = cluster.move if way == "key by key" else cluster.move_at_once
    ended, running = Counter[int](), Counter[str]()
    enqueued: list[int] = []
    stop = threading.Event()

    def enqueue(number: int) -> None:
        with rota.open(cluster.url()) as store:
            queue = store.queue("imports", partitions=5, max_running_per_group=1)
            while not stop.is_set():
                enqueued.append(queue.enqueue("x", group=f"customer-{len(enqueued) % 10}"))

    def work(number: int) -> None:
        with rota.open(cluster.url()) as store:
            queue = store.queue("imports", partitions=5, max_running_per_group=1)
            while not stop.is_set() or queue.stats().pending:
                for job in queue.claim_batch(f"worker-{number}", 5):
                    group = str(job.group)
                    running[group] += 1
                    assert running[group] == 1
                    running[group] -= 1
                    assert job.ack()
                    ended[job.id] += 1

    def has_ended(count: int) -> bool:
        return len(ended) > count or any(call.done() for call in calls)

    with ThreadPoolExecutor() as threads:
        calls = [threads.submit(act, number) for act in (enqueue, work) for number in range(2)]
        try:
            for prefix in list_prefixes("imports", 5) * 2:
                wanted = len(ended) + 20
                until(partial(has_ended, wanted))
                move(slot_of(prefix))
        finally:
            stop.set()
        for call in calls:
            call.result()

    assert sorted(ended) == sorted(enqueued)
    assert set(ended.values()) == {1}


def test_a_replica_takes_over() -> None:
    """Contract: E."""
    cluster = Cluster()
    try:
        with rota.open(cluster.url() + "&replicas=1") as store:
            primary = cluster.owner(slot_of("rota:{store}:"))
            replica = cluster.add_replica(primary)
            queue = store.queue("mail")
            ids = [queue.enqueue(number) for number in range(20)]
            primary.crash()
            assert replica.execute("CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"

            def read() -> list[int]:
                try:
                    return [job.id for job in queue.jobs()]
                except rota.EngineUnavailable:
                    return []

            assert until(read) == ids
    finally:
        cluster.close()
