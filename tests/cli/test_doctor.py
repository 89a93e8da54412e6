"""``rota doctor``, on real servers: each danger is found, with what to do about it."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest

import rota
from rota.cli import doctor
from support.pooler import pooler
from support.postgres import Server
from support.wait import until

from .conftest import Cli

Doctor = Callable[..., list[str]]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    """A server whose settings the tests change."""
    opened = Server(settings=("fsync=on", "max_prepared_transactions=5"))
    yield opened
    opened.close()


@pytest.fixture
def configure(server: Server) -> Iterator[Callable[..., None]]:
    """Changes settings of the server until the end of the test."""

    def change(**settings: str) -> None:
        for name, value in settings.items():
            server.execute(f"ALTER SYSTEM SET {name} = '{value}'")
        reload()
        for name, value in settings.items():
            until(lambda name=name, value=value: server.execute(f"SHOW {name}") == [(value,)])

    def reload() -> None:
        server.execute("SELECT pg_reload_conf()")

    yield change
    server.execute("ALTER SYSTEM RESET ALL")
    reload()
    until(lambda: server.execute("SHOW autovacuum") == [("on",)])


@pytest.fixture
def database(server: Server) -> Iterator[str]:
    """The URL of an empty store on that server."""
    name = server.create_database()
    rota.open(server.dsn(name), migrate=True).close()
    yield server.dsn(name)
    server.drop_database(name)


@pytest.fixture
def warnings(database: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Doctor:
    """Runs ``rota doctor`` and returns its warnings. What it found must also be in the text for people."""

    def run(url: str = database) -> list[str]:
        cli = Cli(url, capsys, monkeypatch)
        found: list[str] = cli.ok("doctor", "--json").json["warnings"]
        text = " ".join(cli.ok("doctor").out.split())
        # The ages may have changed in between.
        assert text.count("warning: ") == len(found)
        assert bool(found) != ("No dangers found." in text)
        return found

    return run


def test_file(tmp_path: Path, warnings: Doctor) -> None:
    path = tmp_path / "rota.db"
    rota.open(f"sqlite:///{path}").close()
    path.chmod(0o644)

    assert f"other users may read the database file (mode 0644): run chmod 600 {path}" in warnings(f"sqlite:///{path}")


def test_settings(warnings: Doctor, configure: Callable[..., None], server: Server, database: str) -> None:
    assert warnings() == []

    configure(autovacuum="off", synchronous_commit="off")
    server.execute("ALTER TABLE rota.meta SET (autovacuum_enabled = off)", database.rsplit("/", 1)[1])
    assert warnings() == [
        "fsync or synchronous_commit is off, so a power cut may take the newest commits, or more: set both to on",
        "autovacuum or track_counts is off, so claims become slower and slower: set both to on",
        "autovacuum is off for meta, so claims become slower and slower: run ALTER TABLE … RESET (autovacuum_enabled)",
    ]


def test_transactions_that_hold_vacuum_back(warnings: Doctor, database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def found() -> list[str]:
        return [text for text in warnings() if "vacuum" in text]

    with psycopg.connect(database) as forgotten, psycopg.connect(database) as reader:
        forgotten.execute("CREATE TABLE orders ()")
        # It sees each change at once, so it needs no old rows.
        reader.execute("SELECT 1")
        assert found() == []

        monkeypatch.setattr(doctor, "LONG", -1)
        (warning,) = found()
        pid = forgotten.info.backend_pid
        assert f"because of transaction {pid} (open for" in warning
        assert f"SELECT pg_terminate_backend({pid})" in warning

        forgotten.execute("PREPARE TRANSACTION 'of last week'")
        (warning,) = found()
        assert "ROLLBACK PREPARED 'of last week'" in warning
        reader.rollback()
        reader.autocommit = True
        reader.execute("ROLLBACK PREPARED 'of last week'")
    assert found() == []


def test_role_that_sees_only_itself(warnings: Doctor, server: Server, database: str) -> None:
    name = database.rsplit("/", 1)[1]
    server.execute("CREATE ROLE shop LOGIN; GRANT USAGE ON SCHEMA rota TO shop", name)
    server.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA rota TO shop", name)
    server.execute("GRANT USAGE ON ALL SEQUENCES IN SCHEMA rota TO shop", name)
    try:
        url = database.replace("postgres@", "shop@")
        assert any("GRANT pg_read_all_stats TO shop" in text for text in warnings(url))

        server.execute("GRANT pg_read_all_stats TO shop")
        assert not any("GRANT" in text for text in warnings(url))
    finally:
        server.execute("DROP OWNED BY shop; DROP ROLE shop", name)


def test_pooler_that_swallows_notifications(warnings: Doctor, database: str) -> None:
    with pooler(database) as between:
        assert any("a pooler does not pass on notifications" in text for text in warnings(between.url))
    assert not any("notifications" in text for text in warnings())


def test_commits_that_need_more_standbys_than_there_are(
    warnings: Doctor, configure: Callable[..., None], server: Server
) -> None:
    configure(synchronous_standby_names="ANY 2 (db2, db3, db4)")
    # The server has read the settings, but commits wait only when its checkpointer has, too.
    server.execute("CHECKPOINT")

    assert any("need 2 synchronous standbys and 0 are connected" in text for text in warnings())


@pytest.mark.long
def test_standby(
    warnings: Doctor, configure: Callable[..., None], server: Server, database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    feedback = ("hot_standby_feedback=on", "wal_receiver_status_interval=1")
    standby = Server(settings=("max_prepared_transactions=5", *feedback))
    try:
        standby.stop()
        shutil.rmtree(standby.data)
        options = ("--write-recovery-conf", "--create-slot", "--slot=db2", "--checkpoint=fast", "--no-sync")
        places = (f"--pgdata={standby.data}", f"--dbname={server.dsn()}")
        copied = standby._run([standby.binaries / "pg_basebackup", *options, *places])
        assert copied.returncode == 0, copied.stderr
        standby.start()
        until(lambda: server.execute("SELECT state FROM pg_stat_replication") == [("streaming",)])
        assert warnings() == [
            "commits do not wait for a standby, so a failover loses the newest ones: set synchronous_standby_names "
            "and synchronous_commit = on"
        ]
        assert "the server is a standby" in warnings(standby.dsn(database.rsplit("/", 1)[1]))[0]

        configure(synchronous_standby_names="*")
        until(lambda: "commits wait for ever if a standby fails" in "".join(warnings()))

        monkeypatch.setattr(doctor, "MANY", -1)
        with psycopg.connect(standby.dsn()) as report:
            report.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            report.execute("SELECT 1")
            until(lambda: "because of replication slot db2" in "".join(warnings()))
    finally:
        standby.close()
    until(lambda: "no standby uses the replication slots db2" in "".join(warnings()))
    server.execute("SELECT pg_drop_replication_slot('db2')")


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"clock_ahead_seconds": 6.0}, "differ by 6 seconds"),
        ({"connections": 90}, "90 of 100 connections are in use"),
        ({"unused_replication_slots": "old"}, "disk is full"),
        ({"notification_queue_percent": 50}, "50 % of the server's queue of notifications"),
    ],
)
def test_facts_that_a_test_cannot_arrange(changed: dict[str, Any], expected: str, database: str) -> None:
    with rota.open(database) as store:
        facts = store.session.engine.diagnostics() | {"max_connections": "100"}
    assert list(doctor.find_dangers(facts)) == []

    (warning,) = doctor.find_dangers(facts | changed)
    assert expected in warning
