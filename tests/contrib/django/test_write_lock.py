"""How jobs share the write lock of Django's SQLite database: pauses and retries. Contract: X4."""

from __future__ import annotations

import json
import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from support.scripts import run_python

from .project import database_settings

SQLITE = database_settings("sqlite:///site.db")
NO_BUSY_TIMEOUT = SQLITE | {"OPTIONS": {"timeout": 0}}
IMPORT = ["transaction", "wait"] * 10

Evaluate = Callable[..., Any]


@pytest.fixture
def evaluate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Evaluate:
    """A function that evaluates an expression in `import_site`, in a new process."""
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[2]), prepend=os.pathsep)

    def evaluate(expression: str, *, setup: str = "", database: dict[str, Any] = SQLITE, **options: Any) -> Any:
        backend = {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": {"max_attempts": 1, **options}}
        settings = {"DATABASES": {"default": database}, "TASKS": {"default": backend}}
        (tmp_path / "settings.json").write_text(json.dumps(settings))
        script = f"from contrib.django.import_site import *\n{setup}\nprint(json.dumps({expression}))"
        return json.loads(run_python(tmp_path, "-c", script))

    return evaluate


def expected_trace(actions: list[str]) -> Iterator[str]:
    """A transaction pauses if a second, or three waits, has passed since the job's first transaction or last pause."""
    since = actions.index("transaction")
    for index, action in enumerate(actions):
        if action == "query":
            yield "SELECT"
        elif action == "transaction":
            if actions[since:index].count("wait") >= 3:
                since = index
                yield "pause"
            yield from ("BEGIN", "SAVEPOINT", "RELEASE")


@pytest.mark.long
def test_heartbeats_get_in_between_back_to_back_transactions(evaluate: Evaluate) -> None:
    assert evaluate("run(import_rows, 4)") == 4


def test_a_job_pauses_once_a_second_wherever_it_runs(evaluate: Evaluate, seed: int) -> None:
    actions = ["wait"] * 3 + random.Random(seed).choices(["wait", "reconnect", "query", "transaction"], k=200)
    tasks = "trace, trace_async, trace_in_process, trace_in_step, trace_in_parallel_step"

    traces = evaluate(f"[run(task, {actions}) for task in ({tasks})]")

    assert traces == [list(expected_trace(actions))] * 5


@pytest.mark.parametrize("mode", ["default", "IMMEDIATE"])
def test_a_job_waits_for_the_lock_while_an_import_commits(evaluate: Evaluate, mode: str) -> None:
    outcomes = {
        "holder finishes": ["committed", 5],
        "holder is stuck": ["database is locked", 2],
        "holder gets stuck later": ["database is locked", 3],
        "job is lost": ["database is locked", 3],
        "no pause": ["committed", 5],
        "executemany": ["committed", 5] if mode == "IMMEDIATE" else ["database is locked", 1],
    }
    options = {"timeout": 0} if mode == "default" else {"timeout": 0, "transaction_mode": mode}
    # Unlike a worker, a drain does not write in the background.
    setup = f"results = [lose_the_lock.enqueue(case) for case in {list(outcomes)}]; app.drain()"

    results = evaluate("[result.get(0) for result in results]", setup=setup, database=SQLITE | {"OPTIONS": options})

    assert results == list(outcomes.values())


@pytest.mark.long
def test_other_errors_are_not_retried(evaluate: Evaluate) -> None:
    setup = "results = [write_bad_json.enqueue(starts_locked) for starts_locked in (False, True)]; app.drain()"

    errors = evaluate("[result.get(0) for result in results]", setup=setup, database=NO_BUSY_TIMEOUT)

    assert errors == [["malformed JSON"], ["database is locked", "malformed JSON"]]


@pytest.mark.long
def test_nothing_is_retried_outside_a_job(evaluate: Evaluate) -> None:
    outcome = evaluate("lose_the_lock('holder finishes')", setup="app.drain()", database=NO_BUSY_TIMEOUT)

    assert outcome == ["database is locked", 1]


@pytest.mark.long
def test_nothing_pauses_outside_a_job(evaluate: Evaluate) -> None:
    assert "pause" not in evaluate(f"trace({IMPORT})", setup=f"trace.enqueue({IMPORT}); app.drain()")


@pytest.mark.long
def test_nothing_pauses_with_a_separate_store(evaluate: Evaluate) -> None:
    assert "pause" not in evaluate(f"run(trace, {IMPORT})", url="sqlite:///jobs.db")


@pytest.mark.long
def test_nothing_pauses_on_postgresql(evaluate: Evaluate, warm_postgres_url: str) -> None:
    assert "pause" not in evaluate(f"run(trace, {IMPORT})", database=database_settings(warm_postgres_url))


@pytest.mark.long
@pytest.mark.parametrize("name", ["test.db", ":memory:"])
def test_nothing_pauses_on_a_test_database(evaluate: Evaluate, name: str) -> None:
    setup = f"""
from django.test.utils import setup_databases, setup_test_environment

connection.ensure_connection()  # An application has queried the real database at start-up.
setup_test_environment()
setup_databases(verbosity=0, interactive=False)
result = trace.enqueue({IMPORT})
app.drain()
"""
    assert "pause" not in evaluate("result.get(0)", setup=setup, database=SQLITE | {"TEST": {"NAME": name}})
