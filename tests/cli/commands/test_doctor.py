"""`rota doctor`, against real servers."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import psycopg
import pytest
from psycopg import sql

import rota
from rota.cli.commands import doctor
from support.cli import Cli, Result, Shell
from support.dashboard import report
from support.pooler import pooler
from support.postgres import Server
from support.wait import until

Doctor = Callable[..., list[str]]


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    opened = Server(settings=("fsync=on", "max_prepared_transactions=5"))
    yield opened
    opened.close()


@pytest.fixture
def configure(server: Server) -> Iterator[Callable[..., None]]:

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
    until(lambda: not server.execute("SELECT 1 FROM pg_settings WHERE sourcefile LIKE '%.auto.conf'"))


@pytest.fixture
def database(server: Server) -> Iterator[str]:
    name = server.create_database()
    rota.open(server.dsn(name), migrate=True).close()
    yield server.dsn(name)
    server.drop_database(name)


@pytest.fixture
def warnings(database: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Doctor:

    def run(url: str = database) -> list[str]:
        return list(Cli(url, capsys, monkeypatch).ok("doctor", "--json").json["warnings"])

    return run


def test_text_output(
    database: str, configure: Callable[..., None], capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cli = Cli(database, capsys, monkeypatch)
    text = cli.ok("doctor").out
    assert (text.count("Warning: "), "No problems found." in text) == (0, True)

    configure(autovacuum="off", synchronous_commit="off")

    text = cli.ok("doctor").out
    assert (text.count("Warning: "), "No problems found." in text) == (2, False)


def test_a_queue_that_live_workers_cannot_serve(cli: Cli, store: rota.Store) -> None:
    report(store, "mail", conflicts={"mail": "the limit 'smtp' does not exist"})

    assert (
        "workers cannot serve queue 'mail': the limit 'smtp' does not exist"
        in (cli.ok("doctor", "--json").json["warnings"])
    )


def test_a_limit_that_the_app_uses_but_nobody_has_defined(shell: Shell, run_here: Callable[..., Result]) -> None:
    (shell.directory / "shop.py").write_text("import rota\napp = rota.App()\napp.queue('mail', limits=['smtp'])\n")
    run_here("migrate", "--app", "shop")

    assert "shares the limit 'smtp', which does not exist" in run_here("doctor", "--json", "--app", "shop").out
    assert run_here("limit", "smtp", "--max-running", "2", "--app", "shop").code == 0
    assert "smtp" not in run_here("doctor", "--json", "--app", "shop").out


@pytest.mark.parametrize("is_open", [False, True])
def test_readable_sqlite_files(tmp_path: Path, warnings: Doctor, is_open: bool) -> None:
    path = tmp_path / "my shop.db"
    path.touch()
    path.chmod(0o644)

    def remedies() -> list[str]:
        return [text.splitlines()[-1] for text in warnings(f"sqlite:///{path}") if "other users can read" in text]

    with rota.open(f"sqlite:///{path}") as store:
        store.queue().enqueue("secret")
        if is_open:
            path.chmod(0o600)  # The WAL stays readable.
        else:
            store.close()
        subprocess.run(["sh", "-c", remedies()[0]], check=True)

        assert [file for file in tmp_path.glob("my shop.db*") if file.stat().st_mode & 0o077] == []
        assert remedies() == []


def test_unsafe_settings(warnings: Doctor, configure: Callable[..., None], server: Server, database: str) -> None:
    assert warnings() == []

    configure(autovacuum="off", synchronous_commit="off")
    server.execute("ALTER TABLE rota.meta SET (autovacuum_enabled = off)", database.rsplit("/", 1)[1])

    durability, autovacuum, table = warnings()
    assert "synchronous_commit is off" in durability
    assert "track_counts" in autovacuum
    assert "off for rota.meta" in table

    server.execute(table.partition(": run\n")[2], database.rsplit("/", 1)[1])
    assert warnings() == [durability, autovacuum]


def test_transactions_that_block_vacuum(warnings: Doctor, database: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def vacuum_warnings() -> list[str]:
        return [text for text in warnings() if "vacuum" in text]

    with psycopg.connect(database) as forgotten, psycopg.connect(database) as reader:
        forgotten.execute("CREATE TABLE orders ()")
        reader.execute("SELECT 1")
        assert vacuum_warnings() == []

        monkeypatch.setattr(doctor, "MAX_BLOCKER_SECONDS", -1)
        (warning,) = vacuum_warnings()
        pid = forgotten.info.backend_pid
        assert f"blocked by transaction {pid} (open for" in warning
        assert f"SELECT pg_terminate_backend({pid})" in warning

        forgotten.execute("PREPARE TRANSACTION 'of last week'")
        (warning,) = vacuum_warnings()
        assert "ROLLBACK PREPARED 'of last week'" in warning
        reader.rollback()
        reader.autocommit = True
        reader.execute("ROLLBACK PREPARED 'of last week'")
    assert vacuum_warnings() == []


@pytest.mark.parametrize("name", ['Shop"; SELECT 1/0; --', "a\\'; SELECT 1/0; --", "two\nlines,  wide"])
def test_printed_sql_keeps_names_as_text(
    warnings: Doctor, database: str, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    monkeypatch.setattr(doctor, "MAX_BLOCKER_SECONDS", -1)
    identifier = sql.Identifier(name)
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute(sql.SQL("CREATE TABLE rota.{} () WITH (autovacuum_enabled = off)").format(identifier))
        connection.execute(sql.SQL("CREATE ROLE {} LOGIN IN ROLE pg_read_all_data").format(identifier))
        connection.execute(sql.SQL("BEGIN; CREATE TABLE orders (); PREPARE TRANSACTION {}").format(sql.Literal(name)))
        connection.execute("SET standard_conforming_strings = off")
        with rota.open(database) as store:
            report = store.diagnostics() | {"role": name, "role_sees_all_sessions": False}

        statements = [line for text in doctor.find_problems(report) for line in text.split("\n")[1:]]
        for statement in statements:
            connection.execute(statement)

        assert [statement.split()[0] for statement in statements] == ["GRANT", "ALTER", "ROLLBACK"]
        assert not any("prepared" in text or "autovacuum" in text for text in warnings())
        connection.execute(sql.SQL("DROP ROLE {}").format(identifier))


def test_name_of_a_prepared_transaction_is_not_run_as_sql(
    warnings: Doctor, database: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor, "MAX_BLOCKER_SECONDS", -1)
    with psycopg.connect(database, autocommit=True) as connection:
        connection.execute("BEGIN; CREATE TABLE orders (); PREPARE TRANSACTION $$a'; DROP TABLE rota.jobs; --$$")
        (warning,) = [text for text in warnings() if "prepared transaction" in text]

        connection.execute(warning.partition(", or run\n")[2])

        assert connection.execute("SELECT gid FROM pg_prepared_xacts").fetchall() == []


def test_role_without_monitoring_privileges(warnings: Doctor, server: Server, database: str) -> None:
    name = database.rsplit("/", 1)[1]
    server.execute("CREATE ROLE shop LOGIN; GRANT USAGE ON SCHEMA rota TO shop", name)
    server.execute("GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA rota TO shop", name)
    server.execute("GRANT USAGE ON ALL SEQUENCES IN SCHEMA rota TO shop", name)
    try:
        url = database.replace("postgres@", "shop@")
        assert any('GRANT pg_read_all_stats TO "shop"' in text for text in warnings(url))

        server.execute("GRANT pg_read_all_stats TO shop")
        assert not any("GRANT" in text for text in warnings(url))
    finally:
        server.execute("DROP OWNED BY shop; DROP ROLE shop", name)


def test_pooler_without_notifications(warnings: Doctor, database: str) -> None:
    with pooler(database) as proxy:
        assert any("the pooler does not deliver notifications" in text for text in warnings(proxy.url))
    assert not any("notifications" in text for text in warnings())


def test_missing_synchronous_standbys(warnings: Doctor, configure: Callable[..., None], server: Server) -> None:
    configure(synchronous_standby_names="ANY 2 (db2, db3, db4)")
    server.execute("CHECKPOINT")  # The checkpointer must also load the new setting.

    assert any("0 of 2 required" in text for text in warnings())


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
            "replication is asynchronous, so a failover can lose recent commits: set synchronous_standby_names "
            "and synchronous_commit = on"
        ]
        assert "the server is a read-only standby" in warnings(standby.dsn(database.rsplit("/", 1)[1]))[0]

        configure(synchronous_standby_names="*")
        until(lambda: "commits will block if a synchronous standby fails" in "".join(warnings()))

        monkeypatch.setattr(doctor, "MAX_BLOCKER_TRANSACTIONS", -1)
        with psycopg.connect(standby.dsn()) as report:
            report.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            report.execute("SELECT 1")
            until(lambda: "blocked by replication slot db2" in "".join(warnings()))
    finally:
        standby.close()
    until(lambda: "unused replication slots (db2)" in "".join(warnings()))
    server.execute("SELECT pg_drop_replication_slot('db2')")


@pytest.mark.parametrize(
    ("changed", "expected"),
    [
        ({"clock_ahead_seconds": 6.0}, "differ by 6 seconds"),
        ({"connections": 90}, "90 of 100 connections are in use"),
        ({"unused_replication_slots": "old"}, "disk is full"),
        ({"notification_queue_percent": 50}, "50% full"),
    ],
)
def test_thresholds(changed: dict[str, Any], expected: str, database: str) -> None:
    with rota.open(database) as store:
        report = store.diagnostics() | {"max_connections": "100"}
    assert list(doctor.find_problems(report)) == []

    (warning,) = doctor.find_problems(report | changed)
    assert expected in warning
