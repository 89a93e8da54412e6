"""The notes that Rota keeps in its internal queue, which no claim tidies up."""

from __future__ import annotations

import psycopg

import rota
from rota.model.rules import BINDINGS_QUEUE, CHUNK_SIZE

ROWS = """
SELECT FROM (SELECT queue FROM rota.dirty_groups UNION ALL SELECT queue FROM rota.scan_ranges) rows WHERE queue = %s
"""


def test_notes_leave_no_rows_behind_and_clear_those_of_earlier_releases(postgres_url: str) -> None:
    app = rota.App(postgres_url)
    app.queue("default", max_running=5)

    @app.task
    def tick() -> None: ...

    with app.store as store, psycopg.connect(postgres_url, autocommit=True) as connection:
        store.schedules.put("tick", "@yearly", tick.item())
        store.schedules.run_now("tick")
        assert connection.execute(ROWS, (BINDINGS_QUEUE,)).rowcount == 0
        app.run(burst=True)
        assert connection.execute(ROWS, (BINDINGS_QUEUE,)).rowcount == 0

        connection.cursor().executemany(
            "INSERT INTO rota.dirty_groups (queue, group_key, invalidates_head) VALUES (%s, %s, true)",
            [(BINDINGS_QUEUE, f"{BINDINGS_QUEUE}\x1fschedule")] * (CHUNK_SIZE + 1),
        )
        for _ in range(2):
            store.schedules.run_now("tick")
            app.run(burst=True)
        assert connection.execute(ROWS, (BINDINGS_QUEUE,)).rowcount <= 3
