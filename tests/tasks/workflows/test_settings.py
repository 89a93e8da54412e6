"""The program of `support.studio` with child processes, a codec, a limited role and a cluster.

Contract: F18, F19, F20, F21, F22, O1, R6, S7.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import psycopg
import pytest

import rota
from rota.client import transfer
from support.cli import Cli
from support.sealed import Sealed
from support.studio import QUEUE, SCHEDULE, SECRET, Studio, said
from support.valkey import Cluster


@pytest.fixture(scope="module")
def running_cluster() -> Iterator[Cluster]:
    with closing(Cluster()) as cluster:
        yield cluster


@pytest.fixture
def clustered(running_cluster: Cluster) -> Iterator[rota.App]:
    running_cluster.clear()
    with closing(rota.App(running_cluster.url())) as app:
        yield app


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite"])
def test_child_processes(url: str) -> None:
    script = Path(__file__).with_name("studio_app.py")
    environment = os.environ | {"ROTA_URL": url, "PYTHONPATH": str(script.parents[2])}

    subprocess.run([sys.executable, script], env=environment, check=True, timeout=120)


@pytest.mark.parametrize("engine", ["sqlite"])
def test_a_codec_covers_every_value(
    url: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Commands without the app can copy encoded values, but cannot add one."""
    cli, lines = Cli(url, capsys, monkeypatch), list[str]()
    with closing(rota.App(url, codec=Sealed())) as app:
        studio = Studio(app)
        studio.start()
        refusal = cli("signal", str(studio.results(studio.agent)[0].id), "chat", f'"{SECRET}"')
        studio.finish()
        cli.ok("rerun", str(studio.results(studio.article)[0].id), "--from-step", "draft", "--yes")
        cli.ok("schedules", "backfill", SCHEDULE, "--from", "2022-01-01", "--to", "2022-02-01", "--yes")
        app.drain()
        transfer.write_export(transfer.dump(app.store.session.engine), lines.append)

        assert refusal.code
        assert "--app" in refusal.err
        assert said(studio.results(studio.article)[-1]) == [f"{SECRET} draft"]
        assert studio.results(studio.report)[-1].get(0) == f"{SECRET} 2022 09:00"
        assert [line for line in lines if SECRET in line] == []


@pytest.mark.long
def test_the_documented_grants(empty_postgres_url: str) -> None:
    rota.open(empty_postgres_url, migrate=True).close()
    with psycopg.connect(empty_postgres_url, autocommit=True) as admin:
        admin.execute(
            "CREATE ROLE studio LOGIN; GRANT USAGE ON SCHEMA rota TO studio;"
            "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA rota TO studio;"
            "GRANT USAGE ON ALL SEQUENCES IN SCHEMA rota TO studio"
        )
    with closing(rota.App(empty_postgres_url.replace("//postgres@", "//studio@"))) as app:
        studio = Studio(app)
        studio.start()
        studio.finish()


@pytest.mark.long
def test_a_cluster(clustered: rota.App) -> None:
    studio = Studio(clustered)
    studio.start()
    studio.finish()


@pytest.mark.long
def test_a_partitioned_queue(clustered: rota.App) -> None:
    clustered.queue(QUEUE, partitions=8)
    studio = Studio(clustered)
    parts = "inbox", "quota", "attempts", "rerun", "stream"
    studio.start(*parts)
    studio.finish(*parts)


@pytest.mark.long
def test_reruns_without_a_group_keep_their_copies_in_any_partition(clustered: rota.App) -> None:
    clustered.queue(QUEUE, partitions=8)
    studio = Studio(clustered)
    done = studio.article.enqueue(SECRET)
    studio.run()

    reruns = [clustered.store.rerun(done.id, from_step="draft") for _ in range(8)]
    studio.run()

    assert [said(studio.article.get_result(job_id)) for job_id in reruns] == [[f"{SECRET} draft"]] * 8


@pytest.mark.long
def test_a_dag_in_a_partitioned_queue_starts_nothing(clustered: rota.App) -> None:
    clustered.queue(QUEUE, partitions=8)
    studio = Studio(clustered)

    studio.start("dag")

    assert "partition" in studio.results(studio.pipeline)[0].record().last_error
    assert studio.results(studio.join) == []


@pytest.mark.long
def test_a_dag_with_a_later_node_in_a_partitioned_queue_starts_nothing(clustered: rota.App) -> None:
    clustered.queue("wide", partitions=8)
    calls = []
    node = clustered.task(lambda: calls.append("node"), name="node")

    @clustered.task
    def parent() -> None:
        rota.current_job().dag("etl", {"a": node.item(), "b": node.using(queue="wide").item()}, after={"b": ["a"]})

    result = parent.enqueue()
    clustered.drain(raises=False)

    assert "cannot use the partitioned queue 'wide'" in result.record().last_error
    assert calls == []
