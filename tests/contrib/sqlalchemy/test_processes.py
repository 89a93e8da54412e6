"""The rules for sessions also hold for tasks with `processes=True`."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from support.wait import WAIT_TIMEOUT

PROGRAM = """
import sqlalchemy as sa
from sqlalchemy.orm import Session

import rota
from rota.contrib.sqlalchemy import install

app = rota.App("sqlite:///shop.db", task_defaults={"processes": True, "keep_done": 600, "max_attempts": 1})
shop_engine, ledger_engine = sa.create_engine("sqlite:///shop.db"), sa.create_engine("sqlite:///ledger.db")
INSERT = sa.text("INSERT INTO log VALUES (:task)")


@app.around
def ledger():
    with Session(ledger_engine) as session:
        yield session
        if rota.current_job().name.endswith("fails_to_commit"):
            raise ConnectionError
        session.commit()


shop = install(app, shop_engine)


@app.task
def fails_to_commit():
    shop().execute(INSERT, {"task": "alone"})
    ledger().execute(INSERT, {"task": "lost"})


@app.task
def writes_in_a_step():
    rota.current_job().step("shop", lambda: shop().execute(INSERT, {"task": "step"}).close())
    rota.current_job().step("ledger", lambda: ledger().execute(INSERT, {"task": "refused"}).close())


@app.task
def succeeds():
    ledger().execute(INSERT, {"task": "both"})
    shop().execute(INSERT, {"task": "both"})


if __name__ == "__main__":
    for engine in shop_engine, ledger_engine:
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE log (task text)")
    results = [task.enqueue() for task in (fails_to_commit, writes_in_a_step, succeeds)]
    app.run(burst=True, concurrency=1)
    print(*[result.record().state for result in results])
    for engine in shop_engine, ledger_engine:
        with engine.connect() as connection:
            print(*sorted(connection.scalars(sa.text("SELECT task FROM log"))))
"""


@pytest.mark.long
def test_a_child_process_reports_only_the_writes_that_it_has_stored(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)

    child = subprocess.run(
        [sys.executable, "shop.py"], cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_TIMEOUT
    )

    assert child.stdout.splitlines() == ["dead dead done", "alone both step", "both"], child.stderr
