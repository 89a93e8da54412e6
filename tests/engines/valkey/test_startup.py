"""Servers that accept connections before they are ready, as after a reboot. Contract: K22."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest

import rota
from support.cli import Cli
from support.valkey import ClusterServer, Server
from support.wait import until
from support.workers import WorkerThread, logged


@contextmanager
def waiting_worker(app: rota.App, caplog: pytest.LogCaptureFixture, reason: str) -> Iterator[WorkerThread]:
    """Start a worker, and wait until it has logged why it cannot open its store."""
    with closing(app):
        worker = WorkerThread(app)
        try:
            until(lambda: logged(caplog, "store_unavailable") or not worker.is_alive())
            assert worker.error is None
            assert reason in logged(caplog, "store_unavailable")[0].getMessage()
            yield worker
        finally:
            worker.stop()


def assign_slots(server: ClusterServer) -> None:
    """Make a server a cluster of its own, and wait until it accepts commands."""
    server.execute("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    until(lambda: b"cluster_state:ok" in server.execute("CLUSTER", "INFO"))


@pytest.mark.parametrize("query", ["", "?durability=full"])
def test_worker_waits_for_the_append_only_file(caplog: pytest.LogCaptureFixture, query: str) -> None:
    """While a server replays that file, it reports that it has none."""
    with closing(Server(durable=True)) as server:
        url = server.url().partition("?")[0] + query
        with rota.open(url) as store:
            store.queue("mail").enqueue("before the reboot")
        server.start_loading()
        app, done = rota.App(url), list[str]()
        app.handler("mail")(lambda job: done.append(job.payload))

        with waiting_worker(app, caplog, "still loading"):
            server.finish_loading()
            assert until(lambda: done) == ["before the reboot"]

    assert "append-only" not in caplog.text
    assert "snapshots" not in caplog.text


def test_server_with_only_snapshots_is_refused_once_it_has_loaded(caplog: pytest.LogCaptureFixture) -> None:
    with closing(Server()) as server:
        server.start_loading()
        app = rota.App(server.url().replace("snapshot", "full"))
        app.handler("mail")(lambda job: None)

        with waiting_worker(app, caplog, "still loading") as worker:
            server.finish_loading()
            worker.join()
            with pytest.raises(rota.EngineUnavailable, match="snapshots only") as caught:
                worker.stop()

    assert caught.value.permanent


def test_open_waits_out_a_short_load(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    """The load ends during the third pause between attempts. The missing append-only file is reported only then."""

    def pause(number: int) -> None:
        assert "append-only" not in caplog.text
        if number == 3:
            server.finish_loading()

    monkeypatch.setattr("rota.engines.valkey.executor.back_off", pause)
    with closing(Server()) as server:
        with rota.open(server.url()) as store:
            store.queue("mail").enqueue("before the reboot")
        server.start_loading()
        with rota.open(server.url().partition("?")[0]) as store:
            assert store.queue("mail").enqueue("x")

    assert "has no append-only file" in caplog.text


def test_call_that_waits_for_a_load_leaves_the_pool_to_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a cluster, the others may be for healthy shards."""

    def pause(number: int) -> None:
        server.finish_loading()
        queue.enqueue("during the pause")

    with closing(Server()) as server, rota.open(server.url() + "&pool_size=1") as store:
        queue = store.queue("mail")
        server.start_loading()
        store.session.engine.executor.reset()  # Like a forked process, the store has yet to check the server.
        monkeypatch.setattr("rota.engines.valkey.executor.back_off", pause)

        assert [job.payload for job in queue.jobs()] == ["during the pause"]


def test_worker_waits_for_a_clusters_slots(
    caplog: pytest.LogCaptureFixture, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with closing(ClusterServer()) as server:
        url = server.url().replace("://", "+cluster://")
        with pytest.raises(rota.EngineUnavailable, match="no node has any slots") as caught:
            rota.open(url)
        assert not caught.value.permanent
        assert "no node has any slots" in Cli(url, capsys, monkeypatch)("doctor").err
        app, done = rota.App(url), list[str]()
        app.handler("mail")(lambda job: done.append(job.payload))

        with waiting_worker(app, caplog, "no node has any slots"):
            assign_slots(server)
            with rota.open(url) as store:
                store.queue("mail").enqueue("x")
            assert until(lambda: done) == ["x"]


def test_open_store_outlasts_a_cluster_that_loses_its_slots() -> None:
    with closing(ClusterServer()) as server:
        assign_slots(server)
        with rota.open(server.url().replace("://", "+cluster://")) as store:
            server.execute("CLUSTER", "DELSLOTSRANGE", 0, 16383)
            with pytest.raises(rota.EngineUnavailable) as caught:
                store.queue("mail").enqueue("x")
            assert not caught.value.permanent

            assign_slots(server)
            until(lambda: not store.session.engine.unreachable_shards())
            assert store.queue("mail").enqueue("x")
