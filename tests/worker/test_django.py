"""Django's database connections in worker threads."""

from __future__ import annotations

import functools
import sys
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

import pytest

import rota
from support.workers import run_script

PERSISTENT_CONNECTIONS_APP = """
import threading, django, rota
from django.conf import settings
from django.db import connections

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db", "CONN_MAX_AGE": None}})
django.setup()
app, used = rota.App("memory://"), {}

@app.task
def query() -> None:
    connections["default"].ensure_connection()
    used[threading.current_thread()] = connections["default"]

@app.task
def flow() -> None:
    query()
    rota.current_job().parallel({"query": lambda: query()})

app.on_success(lambda job, result: query())
flow.enqueue()
app.run(burst=True)
for thread, wrapper in used.items():
    thread.join()
    print(wrapper.connection)
"""


@pytest.mark.long
def test_exiting_threads_close_their_persistent_connections(tmp_path: Path) -> None:
    result = run_script(tmp_path, PERSISTENT_CONNECTIONS_APP)
    assert result.stdout == "None\n" * 3, result.stderr


POOL_APP = """
import sys, django, psycopg, rota
from django.conf import settings
from django.db import connection

options = psycopg.conninfo.conninfo_to_dict(sys.argv[1]) | {"pool": {"min_size": 1, "timeout": 10}}
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
settings.configure(DATABASES={"default": database})
django.setup()
app = rota.App("memory://", task_defaults={"max_attempts": 1})

def query() -> int:
    return connection.cursor().execute("SELECT 1").fetchone()[0]

@app.around
def middleware():
    query()
    yield
    query()

@app.task
def flow() -> int:
    return sum(rota.current_job().parallel({name: query for name in "abcde"}))

@app.microbatch(size=1, max_attempts=2)
def batched(items: list[int]) -> list[int]:
    return [query()]

for concurrency in (3, 1):
    results = [flow.enqueue(), batched.enqueue(0)]
    app.run(burst=True, concurrency=concurrency)
    print([result.get(0) for result in results])
"""


@pytest.mark.long
def test_a_small_pool_is_reported_and_waiting_jobs_do_not_hold_it(tmp_path: Path, postgres_url: str) -> None:
    result = run_script(tmp_path, POOL_APP, postgres_url.partition("?")[0])

    assert result.stdout == "[5, 1]\n" * 2, result.stderr
    assert result.stderr.count("django_pool_too_small") == 1
    assert "database=default pool_size=1 threads=3" in result.stderr


def test_a_job_runs_while_another_thread_is_importing_django(monkeypatch: pytest.MonkeyPatch) -> None:
    with closing(rota.App("memory://")) as app:
        app.task(name="healthy")(lambda: None).enqueue()
        monkeypatch.setitem(sys.modules, "django.apps", ModuleType("django.apps"))
        assert app.drain() == 1


def test_without_django_a_frozen_exception_passes_through_a_sync_decorator(monkeypatch: pytest.MonkeyPatch) -> None:
    """Django's connections are managed with `contextlib`, which assigns to an exception's `__traceback__`."""

    @dataclass(frozen=True)
    class Declined(Exception):
        code: int

    async def work() -> None:
        raise Declined(51)

    monkeypatch.delitem(sys.modules, "django.apps", raising=False)
    with closing(rota.App("memory://")) as app:
        result = app.task(fail_on=Declined)(functools.wraps(work)(lambda: work())).enqueue()
        app.drain(raises=False)
        assert (result.record().state, result.record().attempts) == ("dead", 1)
