"""What a job leaves in its thread or child process must not reach the next job that uses Django. Contract: X4."""

from __future__ import annotations

import asyncio
import threading
from pathlib import Path

import pytest

import rota
from support.workers import run_script

CHILD_APP = """
import asyncio, functools, sqlite3, sys, django, rota
from django.conf import settings
from django.db import connection, transaction

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}})
django.setup()
app = rota.App("sqlite:///jobs.db", task_defaults={"processes": True, "max_attempts": 1, "keep_done": 600})

def write(text):
    connection.cursor().execute("INSERT INTO notes VALUES (%s)", [text])

def leak():
    transaction.atomic().__enter__()
    write("abandoned")

@app.task
@lambda function: functools.wraps(function)(lambda text: function(text))
async def to_thread(text):
    await (asyncio.to_thread(write, text) if text else asyncio.to_thread(leak))

@app.task
def running_loop(text):
    write(text) if text else asyncio._set_running_loop(asyncio.new_event_loop())

if __name__ == "__main__":
    connection.cursor().execute("CREATE TABLE notes (text)")
    results = [globals()[sys.argv[1]].enqueue(text) for text in ("", "saved")]
    app.run(burst=True, concurrency=1)
    print(*[result.record().state for result in results], connection.cursor().execute("SELECT * FROM notes").fetchall())
    connection.close()
    app.close()
"""


@pytest.mark.long
@pytest.mark.parametrize(("task", "state"), [("to_thread", "dead"), ("running_loop", "done")])
def test_the_next_job_of_a_child_process_commits(tmp_path: Path, task: str, state: str) -> None:
    result = run_script(tmp_path, CHILD_APP, task)
    assert result.stdout == f"{state} done [('saved',)]\n", result.stderr


LOCALE_APP = """
import django, rota
from django.conf import settings
from django.utils import timezone, translation

settings.configure()
django.setup()
app = rota.App("sqlite:///jobs.db")

@app.around
def localize():
    with translation.override("de"), timezone.override("Europe/Berlin"):
        yield

@app.task(processes=True)
def work():
    raise rota.Fail

if __name__ == "__main__":
    app.on_dead(lambda job, error: print(translation.get_language(), timezone.get_current_timezone_name()))
    work.enqueue()
    app.run(burst=True, concurrency=1)
    app.close()
"""


@pytest.mark.long
def test_a_hook_gets_the_locale_of_a_child_process(tmp_path: Path) -> None:
    result = run_script(tmp_path, LOCALE_APP)
    assert result.stdout == "de Europe/Berlin\n", result.stderr


@pytest.mark.parametrize("place", ["task", "to_thread"])
def test_a_thread_with_a_running_loop_gets_no_more_work(place: str) -> None:
    app, loop, threads = rota.App("memory://"), asyncio.new_event_loop(), []

    def work() -> None:
        threads.append(threading.current_thread())
        asyncio.run(asyncio.sleep(0))
        asyncio._set_running_loop(loop)  # As Playwright does.

    async def awork() -> None:
        await asyncio.to_thread(work)

    task = app.task(name="work", max_attempts=1, keep_done=600)(work if place == "task" else awork)
    results = [task.enqueue() for _ in range(20)]
    app.run(burst=True, concurrency=1)
    loop.close()

    assert [record.state for result in results if (record := result.record())] == ["done"] * 20
    assert len(set(threads)) == 20
    app.close()
