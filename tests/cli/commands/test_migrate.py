"""`rota migrate`."""

from __future__ import annotations

from rota.cli.errors import ExitCode
from support.cli import Cli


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
