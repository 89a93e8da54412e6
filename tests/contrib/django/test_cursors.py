"""The server-side cursors of `QuerySet.iterator()`. Contract: X4.

A traceback keeps an abandoned iterator alive for an unpredictable time. These tests keep it in a list instead, so that
they can free it at the worst moment.
"""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, nullcontext, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from unittest.mock import patch

import psycopg
import pytest
from asgiref.sync import sync_to_async
from django.db import transaction

import rota
from support.proxy import proxy
from support.scripts import run_python
from support.wait import WAIT_TIMEOUT

from .project import Note, Project, database_settings

ROWS = ["a", "b", "c"]
PLACES = ["task", "step", "parallel", "microbatch", "sync_to_async", "sync decorator"]
SETUPS: dict[str, dict[str, Any]] = {
    "persistent": {"CONN_MAX_AGE": None},
    "pool": {"OPTIONS": {"pool": {"min_size": 1, "timeout": WAIT_TIMEOUT}}},
}

PERSISTENT = pytest.mark.parametrize("site", ["persistent"], indirect=True)


@pytest.fixture
def url(warm_postgres_url: str) -> str:
    return warm_postgres_url


@pytest.fixture(params=SETUPS)
def site(make: Callable[..., Project], request: pytest.FixtureRequest) -> Iterator[Project]:
    """A project with a separate store, whose jobs reuse a connection."""
    created = make(url="memory://")
    created.execute("CREATE TABLE notes AS SELECT unnest(%s::text[]) AS text", ROWS)
    created.connection.close()
    created.connection.settings_dict.update(SETUPS[request.param])
    yield created
    created.execute("DROP TABLE notes")
    created.connection.close()
    if request.param == "pool":
        created.connection.close_pool()


def start_reading(site: Project) -> Iterator[str]:
    """Return an iterator that has yielded the first row, and needs its cursor for each of the others."""
    rows = Note.objects.using(site.alias).order_by("text").values_list("text", flat=True).iterator(chunk_size=1)
    next(rows)
    return rows


def query(site: Project, sql: str) -> Any:
    with site.connection.cursor() as cursor:
        return cursor.execute(sql).fetchone()[0]


def commit_while_freeing(site: Project, abandoned: list[Any]) -> None:
    with transaction.atomic(site.alias):
        Note.objects.using(site.alias).create(text="committed")
        abandoned.clear()


def enqueue(site: Project, place: str, work: Callable[[], Any]) -> rota.Result[Any]:
    async def awork(item: int) -> Any:
        return await sync_to_async(work)()

    functions: dict[str, Any] = {
        "task": lambda item: work(),
        "step": lambda item: rota.current_job().step("work", work),
        "parallel": lambda item: rota.current_job().parallel({"work": work})[0],
        "microbatch": lambda items: [work()],
        "sync decorator": functools.wraps(awork)(lambda item: awork(item)),
    }
    define: Any = functools.partial(site.app.microbatch, size=1) if place == "microbatch" else site.app.task
    return define(name=work.__name__, keep_done=600, backoff=600)(functions.get(place, awork)).enqueue(0)


@pytest.mark.parametrize("is_atomic", [True, False])
@pytest.mark.parametrize("place", PLACES)
def test_the_next_job_finds_no_cursor_and_commits(site: Project, place: str, is_atomic: bool) -> None:
    abandoned = []

    def export() -> None:
        with transaction.atomic(site.alias) if is_atomic else nullcontext():
            abandoned.append(start_reading(site))
            raise ConnectionError

    def save() -> list[int]:
        found = [len(abandoned), query(site, "SELECT count(*) FROM pg_cursors")]
        commit_while_freeing(site, abandoned)
        return found

    enqueue(site, place, export)
    result = enqueue(site, place, save)
    site.drain() if place == "microbatch" else site.app.run(burst=True, concurrency=1)

    assert (result.get(0), site.notes()) == ([1, 0], [*ROWS, "committed"])


@PERSISTENT
@pytest.mark.parametrize("leaves_block_open", [False, True])
def test_the_next_call_of_to_thread_commits(site: Project, leaves_block_open: bool) -> None:
    abandoned = []

    def export() -> None:
        with transaction.atomic(site.alias):
            if leaves_block_open:
                transaction.atomic(site.alias).__enter__()
            abandoned.append(start_reading(site))
            raise ConnectionError

    @site.app.task
    async def work() -> None:
        with suppress(ConnectionError):
            await asyncio.to_thread(export)
        await asyncio.to_thread(commit_while_freeing, site, abandoned)

    work.enqueue()
    site.app.run(burst=True)

    assert site.notes() == [*ROWS, "committed"]


def test_a_step_commits_after_another_has_abandoned_an_iterator(site: Project) -> None:
    abandoned = []

    @transaction.atomic(site.alias)
    def export() -> None:
        abandoned.append(start_reading(site))
        raise rota.Fail

    def flow() -> None:
        with suppress(rota.StepFailed):
            rota.current_job().step("export", export)
        rota.current_job().step("save", lambda: commit_while_freeing(site, abandoned))

    enqueue(site, "task", flow)
    site.app.drain()

    assert site.notes() == [*ROWS, "committed"]


@pytest.mark.parametrize("place", ["task", "sync_to_async"])
def test_freeing_an_iterator_after_its_job_does_not_wait_for_the_connection(site: Project, place: str) -> None:
    abandoned, drivers = [], []

    def export() -> None:
        abandoned.append(start_reading(site))
        drivers.append(site.connection.connection)

    enqueue(site, place, export)
    site.app.drain()

    with ThreadPoolExecutor(1) as thread, drivers[0].lock:  # Another job holds this lock during each query.
        assert wait([thread.submit(abandoned.clear)], WAIT_TIMEOUT).done


def test_an_aiterator_leaves_no_cursor_for_the_event_loop_to_close(site: Project) -> None:
    abandoned = []

    @site.app.task
    async def export() -> None:
        abandoned.append(rows := Note.objects.using(site.alias).aiterator(chunk_size=1))
        async for _ in rows:
            break

    export.enqueue()
    result = enqueue(site, "task", lambda: query(site, "SELECT count(*) FROM pg_cursors"))
    site.app.run(burst=True, concurrency=1)

    assert (len(abandoned), result.get(0)) == (1, 0)


def test_a_job_does_not_use_a_connection_that_it_has_returned_to_close_its_cursor(site: Project) -> None:
    abandoned = []

    def flow() -> None:
        abandoned.append(start_reading(site))
        driver = site.connection.connection
        rota.current_job().parallel({"wait": lambda: None})
        if site.connection.connection is None:
            other_job.enter_context(driver.lock)

    enqueue(site, "task", flow)
    with ThreadPoolExecutor(1) as thread, ExitStack() as other_job:
        thread.submit(site.app.run, burst=True, signals=False).result(WAIT_TIMEOUT)

    assert query(site, "SELECT count(*) FROM pg_cursors") == 0


@PERSISTENT
def test_with_default_settings_a_job_ends_without_waiting_for_a_silent_server(site: Project, url: str) -> None:
    abandoned = []

    def export() -> None:
        abandoned.append(start_reading(site))
        network.freeze()

    result = enqueue(site, "task", export)
    with (
        ThreadPoolExecutor(1) as thread,
        proxy(url) as network,
        patch.dict(site.connection.settings_dict, PORT=network.port, CONN_MAX_AGE=0),
    ):
        thread.submit(site.app.drain).result(WAIT_TIMEOUT)

    assert result.record().state == "done"


def test_a_connection_that_is_lost_before_the_close_fails_no_job(site: Project, url: str) -> None:
    abandoned = []

    def export() -> None:
        abandoned.append(start_reading(site))
        with psycopg.connect(url.partition("?")[0]) as admin:
            admin.execute("SELECT pg_terminate_backend(%s, 60000)", [query(site, "SELECT pg_backend_pid()")])

    enqueue(site, "task", export)
    enqueue(site, "task", lambda: commit_while_freeing(site, abandoned))

    assert (site.app.drain(), site.notes()) == (2, [*ROWS, "committed"])


def test_an_iterator_stays_usable_across_steps_and_nested_blocks(site: Project) -> None:
    def read_in_block() -> list[str]:
        with transaction.atomic(site.alias):
            with transaction.atomic(site.alias):
                rows = start_reading(site)
            return list(rows)

    def flow() -> list[Any]:
        return [[text, rota.current_job().step(text, read_in_block)] for text in start_reading(site)]

    result = enqueue(site, "task", flow)
    site.app.drain()

    assert result.get(0) == [["b", ["b", "c"]], ["c", ["b", "c"]]]


@PERSISTENT
def test_parallel_steps_in_one_thread_share_an_iterator(site: Project) -> None:
    def flow() -> list[str]:
        rows = Note.objects.using(site.alias).order_by("text").iterator(chunk_size=1)
        return rota.current_job().parallel(dict.fromkeys(ROWS, lambda: next(rows).text), limit=1)

    result = enqueue(site, "task", flow)
    site.app.drain()

    assert result.get(0) == ROWS


@PERSISTENT
@pytest.mark.parametrize("is_atomic", [True, False])
def test_the_callers_iterator_and_execution_wrapper_survive_a_drain(site: Project, is_atomic: bool) -> None:
    statements = []

    def record(execute: Any, sql: str, *args: Any) -> Any:
        statements.append(sql)
        return execute(sql, *args)

    task = site.app.task(name="work")(lambda: site.execute("SELECT 1"))
    task.enqueue()
    with site.connection.execute_wrapper(record):
        site.app.drain()
    task.enqueue()
    with transaction.atomic(site.alias) if is_atomic else nullcontext():
        rows = start_reading(site)
        assert (site.app.drain(), list(rows), statements) == (1, ["b", "c"], ["SELECT 1"])


TEST_CASE = """
import sys, unittest, django, rota
from django.conf import settings
from django.db import connection, models, transaction
from django.test import TestCase

if {driver!r} == "psycopg2":
    sys.modules["psycopg"] = None
settings.configure(DATABASES=dict(default={database!r}))
django.setup()
app = rota.App("memory://")

class Note(models.Model):
    class Meta:
        app_label = "shop"

def export():
    rows = Note.objects.iterator()
    for row in rows:
        raise ConnectionError

@app.task
def flow(is_atomic: bool) -> None:
    rota.current_job().step("export", transaction.atomic(export) if is_atomic else export)

class Test(TestCase):
    def test(self):
        connection.cursor().execute("CREATE TABLE shop_note AS SELECT 1 AS id")
        for is_atomic in (True, False):
            flow.enqueue(is_atomic)
            self.assertRaises(ConnectionError, app.drain)
        connection.cursor().execute("DROP TABLE shop_note")  # Fails if a cursor is still reading it.
        print(connection.Database.__name__)

unittest.main()
"""


@pytest.mark.parametrize("driver", [name for name in ("psycopg", "psycopg2") if find_spec(name)])
def test_a_test_cases_transaction_survives_an_abandoned_iterator(tmp_path: Path, url: str, driver: str) -> None:
    script = TEST_CASE.format(driver=driver, database=database_settings(url))
    assert run_python(tmp_path, "-c", script) == f"{driver}\n"


THIRD_PARTY_POOL = """
import django, rota
from django.conf import settings
from django.db import connection, models

settings.configure(DATABASES=dict(default={database!r}))
django.setup()
app, abandoned = rota.App("memory://"), []

class Language(models.Model):
    oid = models.IntegerField(primary_key=True)

    class Meta:
        app_label, db_table = "shop", "pg_language"

@app.task
def export() -> None:
    abandoned.append(rows := Language.objects.iterator(chunk_size=1))
    next(rows)
    if {returns_connection}:
        connection.close()
    raise rota.Fail("bad row")

@app.task
def count_cursors() -> int:
    return connection.cursor().execute("SELECT count(*) FROM pg_cursors").fetchone()[0]

failed, cursors = export.enqueue(), count_cursors.enqueue()
app.run(burst=True, concurrency=1)
print(failed.record().last_error, cursors.get(0), sep="; ")
"""


@pytest.mark.long
@pytest.mark.parametrize("returns_connection", [False, True])
@pytest.mark.parametrize("max_age", [0, None])
def test_with_a_third_party_pool_a_job_keeps_its_error_and_leaves_no_cursor(
    tmp_path: Path, url: str, max_age: int | None, returns_connection: bool
) -> None:
    database = database_settings(url) | {
        "ENGINE": "dj_db_conn_pool.backends.postgresql",
        "POOL_OPTIONS": {"POOL_SIZE": 1, "MAX_OVERFLOW": 0},
        "CONN_MAX_AGE": max_age,
    }
    script = THIRD_PARTY_POOL.format(database=database, returns_connection=returns_connection)
    assert run_python(tmp_path, "-c", script) == "bad row; 0\n"
