"""`rota migrate`."""

from __future__ import annotations

from pathlib import Path

import pytest

import rota
from rota.cli import main
from rota.cli.errors import ExitCode
from support.cli import Cli
from support.sqlite import restore_release


def test_migrate_creates_the_schema(empty_postgres_url: str, cli: Cli) -> None:
    command = ["--url", empty_postgres_url]

    result = cli(*command, "stats")
    assert result.code == ExitCode.UNAVAILABLE
    assert f"run `rota migrate --url {empty_postgres_url}`" in result.err
    assert "CREATE TABLE" in cli.ok(*command, "migrate", "--sql").out
    assert cli(*command, "stats").code == ExitCode.UNAVAILABLE
    for _ in range(2):
        assert cli.ok(*command, "migrate", "--json").json["schema_version"] >= 1
    assert cli.ok(*command, "migrate", "--sql").out == "-- The schema is up to date.\n"
    cli.ok(*command, "stats")


def test_only_migrate_and_writes_upgrade_a_file(tmp_path: Path, cli: Cli) -> None:
    restore_release("0.1.0", tmp_path / "old.db")
    command = ["--url", f"sqlite:///{tmp_path}/old.db"]

    for words in ["stats"], ["jobs", "mails"], ["schedules", "list"], ["workers"]:
        cli.ok(*command, *words)

    assert cli.ok(*command, "migrate").out.startswith("Applied 002_compatible_versions")
    assert cli.ok(*command, "migrate", "--json").json["applied"] == []


def test_sql_does_not_report_on_a_stray_default_store(
    empty_postgres_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROTA_URL", raising=False)
    monkeypatch.delenv("ROTA_APP", raising=False)
    rota.open().close()

    assert main(["migrate", "--sql"]) == ExitCode.USAGE
    assert "--url URL" in capsys.readouterr().err

    assert main(["migrate", "--sql", "--url", empty_postgres_url]) == ExitCode.OK
    assert "CREATE TABLE" in capsys.readouterr().out
