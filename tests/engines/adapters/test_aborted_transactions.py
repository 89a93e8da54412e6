"""A call that fails in a way that aborts the application's PostgreSQL transaction. Contract: X4."""

from __future__ import annotations

from contextlib import closing

import psycopg
import pytest

import rota
from support.blocking import Stores

from .libraries import LIBRARIES, Application


@pytest.mark.parametrize("connect", LIBRARIES["postgresql"])
def test_a_lock_timeout_reports_the_abort_and_a_savepoint_recovers(
    warm_postgres_url: str, connect: type[Application]
) -> None:
    with (
        closing(Stores("async" if connect.asynchronous else "sync")) as stores,
        closing(connect(warm_postgres_url, stores.loop)) as application,
        rota.open(warm_postgres_url) as store,
        psycopg.connect(warm_postgres_url) as rival,
    ):
        queue = stores.open(warm_postgres_url).queue("mail")
        store.queue("mail").enqueue("rival", unique_key="held", tx=rival)
        application.begin()
        queue.enqueue("first", tx=application.tx)
        application.execute("SET LOCAL lock_timeout = 20")
        application.execute("SAVEPOINT attempt")

        with pytest.raises(rota.TransactionAborted, match="aborted the whole transaction") as caught:
            queue.enqueue("second", unique_key="held", tx=application.tx)

        assert not caught.value.transient
        application.execute("ROLLBACK TO SAVEPOINT attempt")
        application.commit()
        rival.rollback()
        assert [job.payload for job in queue.jobs()] == ["first"]
