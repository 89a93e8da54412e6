"""Every statement finds its rows by an index (C8)."""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from importlib import import_module
from pathlib import Path
from pkgutil import iter_modules
from typing import Any

import pytest

import rota
import rota.engines.sqlite
from rota.core.models import JobFilter
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import claim, enqueue, finding, places, settle
from rota.engines.sqlite.connection import run_on
from rota.engines.sqlite.migrations import migrate
from rota.engines.sqlite.parameters import start

# These find no rows by themselves.
_COMMANDS = re.compile("SAVEPOINT|ROLLBACK|RELEASE|PRAGMA|BEGIN|DELETE FROM rota_jobs WHERE 0")
# A move reads everything, once.
STATEMENTS = {
    f"{module.name}.{name}": statement
    for module in iter_modules(rota.engines.sqlite.__path__)
    if module.name != "moving"
    for name, statement in vars(import_module(f"rota.engines.sqlite.{module.name}")).items()
    if isinstance(statement, Statement) and not _COMMANDS.match(statement.text)
}
SCANNED = {
    # These tables have one row.
    "SCAN rota_counter",
    "SCAN rota_schema",
    # Priorities and causes in use, which the statement itself has found.
    "SCAN p",
    "SCAN c",
    # The list of queues is for people.
    "SCAN q USING INDEX sqlite_autoindex_rota_queues_1",
    # Those of the last 2 hours.
    "SCAN rota_workers",
    # At most the first 100.
    "SCAN rota_notifications",
    # Only the first batch, and a page of the newest ones, which is for people.
    "SCAN rota_batches",
    "SCAN b",
    # Only the first paused group.
    "SCAN rota_groups USING INDEX rota_groups_paused",
}

# The plans of the statements that workers need for each job.
HOT = {
    claim.LOOK: "rota_jobs_due (queue=? AND valid_until>? AND valid_until<?)",
    claim.LOOK_AT_TRANSPORT: "rota_jobs_line (queue=? AND priority>?)",
    claim.FRONT: "rota_jobs_line (queue=? AND priority>?)",
    claim.TURNS: "rota_jobs_line (queue=? AND priority=?)",
    claim.DUE: "rota_jobs_due (queue=? AND valid_until>? AND valid_until<?)",
    claim.CLAIM: "SEARCH rota_jobs USING INTEGER PRIMARY KEY",
    claim.CLAIM_BESIDE: "SEARCH rota_jobs USING INTEGER PRIMARY KEY",
    places.STEP_IN: "SEARCH rota_jobs USING INTEGER PRIMARY KEY",
    places.STEP_IN_MANY: "SEARCH rota_jobs USING INTEGER PRIMARY KEY",
    places.TRANSPORT_STEP_IN: "SEARCH rota_jobs USING INTEGER PRIMARY KEY",
    places.TRANSPORT_STEP_IN_MANY: "SEARCH rota_jobs USING INTEGER PRIMARY KEY",
    settle.ACK: "SEARCH rota_jobs USING INTEGER PRIMARY KEY (rowid>? AND rowid<?)",
    settle.RENEW: "SEARCH rota_jobs USING INTEGER PRIMARY KEY",
}


# What ANALYZE has stored when 20,000 jobs in 5,000 groups waited and 50 ran.
_STATISTICS = [
    ("rota_jobs", None, "19920"),
    ("rota_jobs", "rota_jobs_due", "50 50 50 50"),
    ("rota_jobs", "rota_jobs_grouped", "19900 4 4 4 4"),
    ("rota_jobs", "rota_jobs_line", "5020 2510 2510 1255 1"),
]


@pytest.fixture(scope="module", params=[False, True], ids=["", "after ANALYZE"])
def database(request: pytest.FixtureRequest) -> Iterator[sqlite3.Connection]:
    connection = sqlite3.connect(":memory:", isolation_level=None)
    migrate(connection, "a database in memory")
    if request.param:
        connection.execute("ANALYZE")
        connection.execute("DELETE FROM sqlite_stat1")
        connection.executemany("INSERT INTO sqlite_stat1 VALUES (?, ?, ?)", _STATISTICS)
        connection.execute("ANALYZE sqlite_schema")
    yield connection
    connection.close()


def plan(database: sqlite3.Connection, statement: Statement) -> list[str]:
    count = max(map(int, re.findall(r"\?(\d+)", statement.text)), default=statement.text.count("?"))
    return [step for *_, step in run_on(database.cursor(), start(explain(statement, count)))]


def explain(statement: Statement, count: int) -> Steps[list[Any]]:
    return (yield Statement(f"EXPLAIN QUERY PLAN {statement.text}"), (None,) * count)


def scans(steps: list[str]) -> set[str]:
    """Return the steps that read a whole table or index of the database."""
    return {step for step in steps if re.match(r"SCAN (rota_\w+|[a-z])\b", step)} - SCANNED


def test_no_statement_scans_a_table(database: sqlite3.Connection) -> None:
    """C8"""
    steps = {name: plan(database, statement) for name, statement in STATEMENTS.items()}

    assert {name: found for name, found in steps.items() if scans(found)} == {}


@pytest.mark.parametrize("statement", HOT, ids=[statement.text[:40] for statement in HOT])
def test_hot_statements_use_their_index(database: sqlite3.Connection, statement: Statement) -> None:
    """C8"""
    steps = plan(database, statement)

    assert any(HOT[statement] in step for step in steps), steps
    assert not any("TEMP B-TREE" in step for step in steps), steps


@pytest.mark.parametrize(
    ("selected", "index"),
    [
        (JobFilter("done", group="a"), "rota_ended_jobs_state (queue=? AND state=? AND id>?)"),
        (JobFilter("dead", name="a"), "rota_ended_jobs_state (queue=? AND state=? AND id>?)"),
        (JobFilter("dead", cause="a", until=1), "rota_ended_jobs_cause (queue=? AND cause=? AND rowid>?)"),
        (JobFilter("dead", since=1, error="a"), "rota_ended_jobs_died (queue=? AND cause=? AND finished_at>?)"),
        (JobFilter("dead", since=1, cause="a"), "rota_ended_jobs_died (queue=? AND cause=? AND finished_at>?)"),
        (JobFilter("dead", group="a", since=1), "rota_ended_jobs_group (queue=? AND group_name=?"),
    ],
)
def test_dead_jobs_are_found_by_the_best_index(database: sqlite3.Connection, selected: JobFilter, index: str) -> None:
    """C8, D2"""
    (statement,) = finding.listing(selected, only_ids=True)

    steps = plan(database, statement)

    assert any(index in step for step in steps), steps
    assert not scans(steps)


def test_parameters_can_be_passed_by_name() -> None:
    """Some versions of Python need it for statements with numbers; see ``rota.engines.sqlite.parameters``."""
    for name, statement in STATEMENTS.items():
        numbers = set(re.findall(r"\?(\d*)", statement.text))
        assert numbers <= {""} or numbers == {str(number) for number in range(1, len(numbers) + 1)}, name


def test_a_scan_is_found(database: sqlite3.Connection) -> None:
    """Without the condition of the partial index, no index fits."""
    spoilt = Statement(claim.FRONT.text.replace("j.turn IS NOT NULL AND", ""))

    assert scans(plan(database, spoilt))


def test_jobs_that_are_alike_are_inserted_without_a_search(database: sqlite3.Connection) -> None:
    """C8"""
    assert not scans(plan(database, enqueue._insert_plain(20, True)))


def test_an_analyze_of_a_nearly_empty_store_does_not_count_later(tmp_path: Path) -> None:
    """C8. What it has stored about the tables of the application stays."""
    path = tmp_path / "rota.db"
    with rota.open(f"sqlite:///{path}") as store:
        store.queue("queue").enqueue("job", group="a")
    with closing(sqlite3.connect(path, isolation_level=None)) as connection:
        connection.execute("CREATE TABLE orders AS SELECT 1 AS id")
        connection.execute("ANALYZE")
        assert any(scans(plan(connection, statement)) for statement in STATEMENTS.values())

    with rota.open(f"sqlite:///{path}") as store, store.transaction() as tx:
        assert not any(scans(plan(tx.connection, statement)) for statement in STATEMENTS.values())
        assert tx.connection.execute("SELECT tbl FROM sqlite_stat1").fetchall() == [("orders",)]
