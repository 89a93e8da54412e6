"""Django's database connections in worker threads."""

from __future__ import annotations

from pathlib import Path

import pytest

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
