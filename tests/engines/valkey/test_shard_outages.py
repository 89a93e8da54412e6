"""A dead, frozen or loading shard affects only its own jobs. Contract: K14, K22."""

from __future__ import annotations

import asyncio
import signal
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from typing import Any

import pytest
from redis.crc import key_slot
from starlette.testclient import TestClient

import rota
from rota import web
from rota.engines.valkey.partitions import hash_tags
from rota.model.rows import ClaimRequest
from rota.utils.timeouts import limit_replies
from support.cli import Cli
from support.reserved_ids import ids_of, reserve, store_reserved
from support.valkey import Cluster, ClusterServer
from support.wait import FOREVER, until
from support.workers import WorkerThread, logged, record

GROUPS = [f"customer-{number}" for number in range(40)]


@pytest.fixture(scope="module")
def running_cluster() -> Iterator[Cluster]:
    cluster = Cluster(durable=True)
    yield cluster
    cluster.close()


@pytest.fixture
def cluster(running_cluster: Cluster) -> Cluster:
    until(lambda: all(b"cluster_state:ok" in node.execute("CLUSTER", "INFO") for node in running_cluster.servers))
    running_cluster.clear()
    return running_cluster


@pytest.fixture
def victim(cluster: Cluster) -> ClusterServer:
    return next(server for server in cluster.servers if server is not cluster.owner(key_slot(b"store")))


@pytest.fixture
def lost(cluster: Cluster, victim: ClusterServer) -> set[int]:
    """The partitions of the queue `imports` that the victim holds."""
    tags = enumerate(hash_tags("imports", 16))
    return {index for index, tag in tags if cluster.owner(key_slot(tag.encode())) is victim}


@contextmanager
def down(server: ClusterServer, fault: str = "killed") -> Iterator[None]:
    server.crash() if fault == "killed" else server.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        server.start() if fault == "killed" else server.process.send_signal(signal.SIGCONT)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["killed", "frozen"])
def test_new_processes_start_without_a_shard(
    cluster: Cluster, victim: ClusterServer, lost: set[int], fault: str
) -> None:
    app, done = rota.App(cluster.url(shard_timeout=3)), list[int]()
    app.queue("imports", partitions=16, max_running_per_group=1)
    task = app.task(name="load", queue="imports")(lambda: done.append(rota.current_job().id))
    with down(victim, fault):
        ids = [task.enqueue().id for _ in range(60)]
        assert not lost & {job_id % 16 for job_id in ids}
        with pytest.raises(rota.EngineUnavailable, match=f"shard 127.0.0.1:{victim.port} is unreachable"):
            [task.using(group=group).enqueue() for group in GROUPS]
        worker = WorkerThread(app)
        until(lambda: set(ids) <= set(done))
    until(lambda: not app.store.session.engine.unreachable_shards())
    ids = [task.using(group=group).enqueue().id for group in GROUPS]
    until(lambda: set(ids) <= set(done))
    assert len(done) == len(set(done))
    worker.stop()
    app.close()


def test_new_processes_start_while_a_shard_is_loading(
    cluster: Cluster,
    victim: ClusterServer,
    lost: set[int],
    caplog: pytest.LogCaptureFixture,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    url, done = cluster.url().replace("snapshot", "full"), list[int]()
    with rota.open(url) as store:
        queue = store.queue("imports", partitions=16)
        ids = {queue.enqueue("x", group=group) for group in GROUPS}
    victim.start_loading("{" + hash_tags("imports", 16)[min(lost)] + "}filler")
    app = rota.App(url)
    app.handler("imports")(lambda job: done.append(job.id))

    with closing(app):
        worker = WorkerThread(app)
        try:
            until(lambda: set(done) == {job_id for job_id in ids if job_id % 16 not in lost} or worker.error)
            (warning,) = Cli(url, capsys, monkeypatch)("doctor", "--json").json["warnings"]
            assert warning.startswith(f"127.0.0.1:{victim.port}: unreachable")
            assert "unless it is still loading" in warning
        finally:
            victim.finish_loading()
            until(lambda: set(done) == ids or worker.error)
            worker.stop()

    assert sorted(done) == sorted(ids)
    assert "snapshots" not in caplog.text


@pytest.mark.long
def test_store_opens_without_any_other_shard(cluster: Cluster) -> None:
    """The client's first command goes to a node of its own choice."""
    for server in cluster.servers:
        if server is not cluster.owner(key_slot(b"store")):
            with down(server), rota.open(cluster.url()) as store:
                assert store.queue().enqueue("mail")
            until(lambda: all(b"cluster_state:ok" in node.execute("CLUSTER", "INFO") for node in cluster.servers))


def test_outcomes_for_a_dead_shard_wait_aside(cluster: Cluster, victim: ClusterServer, lost: set[int]) -> None:
    """With single attempts, finished jobs otherwise keep their slots until they are settled."""
    app, started, proceed = rota.App(cluster.url()), list[int](), threading.Event()
    app.queue("imports", partitions=16, concurrency=4, visibility=600)

    @app.task(queue="imports", max_attempts=1)
    def load() -> None:
        started.append(rota.current_job().id)
        proceed.wait(FOREVER)

    queue = app.store.queue("imports", partitions=16)
    group = next(group for group in GROUPS if queue.enqueue("probe", group=group) % 16 in lost)
    queue.ack_batch(queue.claim_batch("test", 100), "test")
    app.enqueue_many([load.using(group=group).item()] * 4)
    worker = WorkerThread(app)
    until(lambda: len(started) == 4)
    with down(victim):
        proceed.set()
        for _ in range(30):
            load.enqueue()
        until(lambda: app.health().queues[0].acked == 30)
    until(lambda: app.health().queues[0].acked == 34)
    assert len(started) == 34
    worker.stop()
    app.close()


@pytest.mark.long
def test_jobs_on_other_shards_are_renewed_and_settled(
    cluster: Cluster, victim: ClusterServer, lost: set[int], monkeypatch: pytest.MonkeyPatch, caplog: Any
) -> None:
    """Jobs of all the partitions come due for renewal together, and finish together."""
    monkeypatch.setattr("rota.worker.heartbeat.RENEWAL_FRACTION", 0.0005)
    app, started, proceed = rota.App(cluster.url()), list[int](), threading.Event()
    app.queue("imports", partitions=16, concurrency=len(GROUPS), visibility=600)

    @app.task(queue="imports")
    async def load() -> None:
        started.append(rota.current_job().id)
        await asyncio.to_thread(proceed.wait, FOREVER)

    ids = [load.using(group=group).enqueue().id for group in GROUPS]
    reachable = [job_id for job_id in ids if job_id % 16 not in lost]
    worker, queue = WorkerThread(app), app.store.queue("imports")
    with closing(app), ExitStack() as cleanup:
        cleanup.callback(worker.stop)
        cleanup.callback(proceed.set)
        until(lambda: len(started) == len(ids))
        with down(victim):
            for _ in range(3):
                full_lease = app.store.now() + 600
                until(lambda after=full_lease: all(record(queue, id).claim_expires_at > after for id in reachable))
            proceed.set()
            until(lambda: app.health().queues[0].acked == len(reachable))
        until(lambda: app.health().queues[0].acked == len(ids))

    assert sorted(started) == sorted(ids)
    assert not {"heartbeat", "completer"} & {log.service for log in logged(caplog, "store_unavailable")}


@pytest.mark.long
def test_streams_on_other_shards_keep_flowing(cluster: Cluster, victim: ClusterServer, lost: set[int]) -> None:
    app, started = rota.App(cluster.url()), list[int]()
    may_emit, may_finish = threading.Event(), threading.Event()
    app.queue("imports", partitions=16, concurrency=len(GROUPS), visibility=600)

    @app.task(queue="imports", keep_done=600)
    def load() -> None:
        started.append(rota.current_job().id)
        may_emit.wait(FOREVER)
        rota.current_job().emit("row")
        may_finish.wait(FOREVER)

    ids = [load.using(group=group).enqueue().id for group in GROUPS]
    worker, queue = WorkerThread(app), app.store.queue("imports")
    until(lambda: len(started) == len(ids))
    with down(victim):
        may_emit.set()
        assert {next(queue.stream(job_id)).value for job_id in ids if job_id % 16 not in lost} == {"row"}
    may_finish.set()
    worker.stop()
    app.close()


def test_claim_that_a_frozen_shard_runs_too_late_costs_no_attempt(cluster: Cluster) -> None:
    with rota.open(cluster.url()) as store:
        queue = store.queue("mail")
        job_id = queue.enqueue("x")
        store.session.engine.poll(["mail"])
        server = cluster.owner(key_slot(b"store"))
        with down(server, "frozen"), limit_replies(0.2), pytest.raises(rota.OutcomeUnknown):
            store.session.engine.queue("mail", {}).claim(ClaimRequest("worker", 1))
        until(lambda: not store.session.engine.unreachable_shards())
        assert [(job.id, job.state, job.attempts) for job in queue.jobs()] == [(job_id, "pending", 0)]


@pytest.mark.long
def test_store_pause_fails_until_it_has_reached_every_shard(cluster: Cluster, victim: ClusterServer) -> None:
    """Contract: L13."""
    with rota.open(cluster.url()) as store:
        queue = store.queue("imports", partitions=16)
        for group in GROUPS:
            queue.enqueue("x", group=group)
        with down(victim):
            with pytest.raises(rota.OutcomeUnknown, match="not reached every shard"):
                store.pause()
            assert queue.claim_batch("worker", 100) == []
        until(lambda: not store.session.engine.unreachable_shards())
        assert not store.pause()
        assert queue.claim_batch("worker", 100) == []

        with down(victim), pytest.raises(rota.OutcomeUnknown, match="not reached every shard"):
            store.resume()
        until(lambda: not store.session.engine.unreachable_shards())
        queue.sweep_expired()
        assert len(queue.claim_batch("worker", 100)) == len(GROUPS)


@pytest.mark.long
def test_changed_options_reach_a_shard_after_its_return(cluster: Cluster, victim: ClusterServer) -> None:
    with rota.open(cluster.url()) as store:
        queue = store.queue("imports", partitions=16)
        for group in GROUPS * 2:
            queue.enqueue("x", group=group)
        with down(victim):
            store.configure("imports", max_running_per_group=1)
            queue.sweep_expired()
        until(lambda: not store.session.engine.unreachable_shards())
        queue.sweep_expired()
        assert sorted(job.group for job in queue.claim_batch("worker", 100)) == sorted(GROUPS)


@pytest.mark.long
def test_operators_see_what_is_left(
    cluster: Cluster,
    victim: ClusterServer,
    lost: set[int],
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    url, address = cluster.url(), f"127.0.0.1:{victim.port}"
    with rota.open(url) as store:
        queue = store.queue("imports", partitions=16)
        ids = [queue.enqueue("x", group=group) for group in GROUPS]
        reachable = [job_id for job_id in ids if job_id % 16 not in lost]
        with (
            down(victim),
            TestClient(web.app(rota.App(store), authorize=lambda request, action: True), "http://127.0.0.1") as browser,
        ):
            with pytest.raises(rota.EngineUnavailable, match=address):
                queue.stats()

            for path in ("/", "/queues", "/failures", "/jobs?queue=imports", "/queues/groups?queue=imports"):
                page = browser.get(path)
                assert (page.status_code, f"Cannot reach 1 shard: {address}" in page.text) == (200, True), path
            assert browser.get("/metrics").status_code == 503

            cli = Cli(url, capsys, monkeypatch)
            stats = cli.ok("stats", "--json")
            assert stats.json[0]["pending"] == len(reachable)
            assert f"{address} is unreachable" in stats.err
            cli.ok("show", str(reachable[0]))
            report = cli("doctor")
            assert (report.code, f"{address} unreachable" in report.out) == (3, True)
            doctor = cli("doctor", "--json").json
            assert [warning.partition(",")[0] for warning in doctor["warnings"]] == [f"{address}: unreachable"]


@pytest.mark.long
def test_frozen_primary_is_replaced_by_its_replica() -> None:
    with closing(Cluster()) as cluster, rota.open(cluster.url(shard_timeout=3)) as store:
        primary = next(server for server in cluster.servers if server is not cluster.owner(key_slot(b"store")))
        replica = cluster.add_replica(primary)
        queue, engine = store.queue("imports", partitions=16), store.session.engine
        ids = [queue.enqueue("x", group=group) for group in GROUPS]
        until(lambda: replica.execute("ROLE")[-1] == primary.execute("ROLE")[1])
        with down(primary, "frozen"):
            assert "imports" in engine.poll(["imports"])
            assert f"127.0.0.1:{primary.port}" in engine.unreachable_shards()
            assert replica.execute("CLUSTER", "FAILOVER", "TAKEOVER") == b"OK"
            until(lambda: not engine.unreachable_shards())
            assert sorted(job.id for job in queue.claim_batch("worker", 100)) == sorted(ids)


@pytest.mark.long
def test_result_of_a_job_in_another_queue_needs_no_shard(
    cluster: Cluster, victim: ClusterServer, lost: set[int]
) -> None:
    """Contract: Q16."""
    with rota.open(cluster.url()) as store:
        store.queue("imports", partitions=16).enqueue(1)
        task = rota.App(store).task(name="mail")(lambda: None)
        gone, moved = task.enqueue(), task.enqueue()
        store.queue().cancel(gone.id)
        store.queue().update([moved.id], move_to="bulk")
        assert lost

        with down(victim):
            assert (gone.record(), asyncio.run(gone.arecord()), gone.cancel()) == (None, None, False)
            assert moved.cancel()
            # An ID alone may be that of a job which was routed to the shard.
            with pytest.raises(rota.EngineUnavailable):
                task.get_result(gone.id).cancel()


@pytest.mark.long
def test_a_reserved_id_ties_its_job_to_a_shard(cluster: Cluster, victim: ClusterServer, lost: set[int]) -> None:
    """Contract: C10."""
    with rota.open(cluster.url(shard_timeout=3)) as store:
        queue = store.queue("imports", partitions=16)
        tied = until(lambda: [job for job in reserve(queue, "tied") if job.reserved_id % 16 in lost])
        with down(victim):
            with pytest.raises(rota.EngineUnavailable, match="unreachable"):
                store_reserved(queue, *tied)
            others = [job for _ in range(30) for job in reserve(queue, "elsewhere")]
            assert [job_id for job in others for job_id in store_reserved(queue, job)] == ids_of(others)
        until(lambda: not store.session.engine.unreachable_shards())

        assert store_reserved(queue, *tied) == ids_of(tied)
        assert queue.stats().pending == 31
