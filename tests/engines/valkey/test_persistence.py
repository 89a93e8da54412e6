"""Servers that do not, or cannot, write their data to disk."""

from __future__ import annotations

import json
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from types import ModuleType

import pytest

import rota
from rota.cli import main
from rota.cli.errors import ExitCode
from rota.testing import ManualClock
from support.valkey import Cluster, Sentinel, Server
from support.wait import until


@pytest.fixture
def server() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


def plain(url: str) -> str:
    return url.replace("durability=snapshot", "pool_size=10")


def paste(command: str, server: Server) -> None:
    """Run a line as a user would, with the client program that came with the server."""
    path = f"{server.program.parent}{os.pathsep}{os.environ['PATH']}"
    subprocess.run(shlex.split(command), env={"PATH": path}, check=True, capture_output=True)


def test_new_store_is_refused_until_the_printed_command_is_run(
    server: Server, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    url = plain(server.url())
    with pytest.raises(rota.EngineUnavailable, match=r"durability=snapshot.*deletes that data") as caught:
        rota.open(url)
    assert caught.value.permanent
    assert server.execute("DBSIZE") == 0
    assert main(["enqueue", "mail", "1", "--url", url]) != 0

    paste(capsys.readouterr().err.splitlines()[-1], server)

    assert main(["enqueue", "mail", "1", "--url", url]) == 0
    assert "append-only" not in caplog.text


@pytest.mark.long
def test_every_primary_of_a_cluster_must_be_durable() -> None:
    with closing(Cluster(2)) as cluster:
        for durable in cluster.servers:
            for server in cluster.servers:
                server.execute("CONFIG", "SET", "appendonly", "yes" if server is durable else "no")
            with pytest.raises(rota.EngineUnavailable, match="no append-only file") as caught:
                rota.open(plain(cluster.url()))

        paste(str(caught.value).splitlines()[-1], durable)

        rota.open(plain(cluster.url())).close()


def test_a_replica_does_not_make_a_new_store_durable(server: Server) -> None:
    with closing(server.start_replica()):
        with pytest.raises(rota.EngineUnavailable, match=r"even with a replica.*hosted.*\?durability=snapshot"):
            rota.open(plain(server.url()), replicas=1)
        assert server.execute("DBSIZE") == 0

        with rota.open(server.url()) as store:
            store.queue("mail").enqueue("job")
        with rota.open(plain(server.url())) as store:
            assert store.queue("mail").stats().pending == 1


@pytest.mark.long
def test_replicas_do_not_count_with_sentinel_or_in_a_cluster(server: Server) -> None:
    with closing(server.start_replica()), closing(Sentinel(server)) as sentinel, closing(Cluster(1)) as cluster:
        cluster.add_replica(cluster.servers[0])
        for url in sentinel.url(), cluster.url():
            with pytest.raises(rota.EngineUnavailable, match="no append-only file"):
                rota.open(plain(url))
            assert main(["doctor", "--url", plain(url)]) == ExitCode.UNAVAILABLE


def test_new_store_is_accepted_if_the_server_hides_its_settings(server: Server) -> None:
    server.execute("ACL", "SETUSER", "default", "-info")

    with rota.open(plain(server.url())) as store:
        assert store.queue("mail").enqueue("job")


@pytest.mark.parametrize(
    "use",
    [
        lambda store: store.queue("mail").cancel(store.queue("mail").enqueue("job")),
        lambda store: store.queue("mail", partitions=2).enqueue("job"),
        lambda store: store.set_limit("api", max_running=1),
        lambda store: store.schedules.put("nightly", "@daily", rota.JobSpec("job", queue="mail")),
    ],
    ids=["idle", "partitioned", "limit", "schedule"],
)
def test_existing_store_opens_with_one_warning(
    server: Server, use: Callable[[rota.Store], object], caplog: pytest.LogCaptureFixture
) -> None:
    with rota.open(server.url()) as store:
        use(store)

    for _ in range(2):
        rota.open(plain(server.url())).close()

    assert caplog.text.count("CONFIG SET appendonly yes") == 1
    with pytest.raises(rota.EngineUnavailable, match="no append-only file"):
        rota.open(plain(server.url()), prefix="other")


@pytest.mark.parametrize("option", ["", "?durability=full"])
@pytest.mark.parametrize("selector", ["--url", "--app"])
def test_doctor_reports_on_a_refused_server_and_then_fails(
    selector: str, option: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with closing(Server(settings=("--rename-command", "CONFIG", ""))) as hosted:
        url = hosted.url().partition("?")[0] + option
        monkeypatch.setattr(sys, "path", list(sys.path))
        monkeypatch.setitem(sys.modules, "hosted", module := ModuleType("hosted"))
        vars(module)["app"] = rota.App(url)
        command = ["doctor", selector, url if selector == "--url" else "hosted:app"]

        assert main(command) == ExitCode.UNAVAILABLE
        report, refusal = capsys.readouterr()
        assert "snapshots only" in report
        assert "durability=" in refusal

        assert main([*command, "--json"]) == ExitCode.UNAVAILABLE
        assert json.loads(capsys.readouterr().out)["append_only_file"] == "snapshots only"
        assert hosted.execute("DBSIZE") == 0


@pytest.mark.parametrize(
    ("command", "refusal"),
    [("CONFIG SET maxmemory-policy allkeys-lru", "may evict jobs"), ("ACL SETUSER default -zadd", "+zadd")],
)
def test_doctor_does_not_hide_another_refusal(
    server: Server, command: str, refusal: str, capsys: pytest.CaptureFixture[str]
) -> None:
    server.execute(*command.split())

    assert main(["doctor", "--url", plain(server.url())]) == ExitCode.UNAVAILABLE
    assert refusal in " ".join(capsys.readouterr().err.split())


def test_open_store_outlasts_an_empty_restart(server: Server) -> None:
    with rota.open(server.url()) as store:
        store.queue("mail").enqueue("lost")
    with rota.open(plain(server.url())) as store:
        server.crash()
        server.start()

        store.queue("mail").enqueue("new")

        assert [job.payload for job in store.queue("mail").jobs()] == ["new"]


@pytest.mark.parametrize("code", ["functions", "scripts", "not loaded"])
def test_jobs_can_be_read_and_exported_after_a_failed_snapshot(server: Server, code: str, tmp_path: Path) -> None:
    clock, url = ManualClock(), plain(server.url()) + ("&functions=false" if code == "scripts" else "")
    with rota.open(url, clock=clock, durability="snapshot") as store:
        queue = store.queue("mail")
        queue.enqueue("dead")
        assert queue.claim_one().fail("broken")
        job_id = queue.enqueue("due", group="ada", unique_key="key", delay=1)
        store.queue("imports", partitions=2).enqueue("job")
        clock.advance(2)
        if code == "not loaded":
            server.execute("FUNCTION", "FLUSH")
        server.execute("CONFIG", "SET", "save", "3600 1")
        shutil.rmtree(server.folder)
        server.execute("BGSAVE")
        until(lambda: "MISCONF" in str(server.execute("PING")))

        with pytest.raises(rota.EngineUnavailable, match="MISCONF"):
            queue.enqueue("refused")
        assert queue.get_job(job_id).payload == "due"
        assert (queue.stats().ready, queue.stats().dead) == (1, 1)
        assert store.queue("imports").stats().pending == 1
        assert queue.find_key("key") == job_id
        assert (len(queue.jobs()), len(queue.groups()), len(queue.failures())) == (2, 1, 1)
        assert queue.explain(job_id)

    for command in ["stats"], ["top"], ["doctor"], ["export", str(tmp_path / "jobs.jsonl")]:
        assert main([*command, "--url", url]) == 0
    assert "due" in (tmp_path / "jobs.jsonl").read_text()
