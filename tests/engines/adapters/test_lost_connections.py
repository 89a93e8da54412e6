"""`tx=` with a connection to PostgreSQL that has been lost, in every library. Contract: X4."""

from __future__ import annotations

from contextlib import closing, suppress

import pytest

from rota.errors import TransactionAborted, TransactionError
from support.blocking import Stores
from support.postgres import Server
from support.proxy import proxy

from .libraries import LIBRARIES, Application, Asyncpg


@pytest.mark.parametrize("is_first_call", [True, False], ids=["first call", "later call"])
@pytest.mark.parametrize("moment", ["before the call", "during the call"])
@pytest.mark.parametrize("connect", LIBRARIES["postgresql"])
def test_lost_connection_aborts_the_transaction(
    warm_postgres_url: str, postgres_server: Server, connect: type[Application], moment: str, is_first_call: bool
) -> None:
    with (
        proxy(warm_postgres_url) as network,
        closing(Stores("async" if connect.asynchronous else "sync")) as stores,
        closing(connect(network.url, stores.loop)) as application,
    ):
        queue = stores.open(warm_postgres_url).queue("mail")
        application.begin()
        application.execute("SET application_name = 'doomed'")
        if not is_first_call:
            queue.enqueue("first", tx=application.tx)
        if moment == "before the call":
            postgres_server.execute(
                "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity"
                " WHERE application_name = 'doomed' AND datname = current_database()",
                warm_postgres_url.rsplit("/", 1)[1],
            )
        else:
            network.cut_reply_to = lambda request: True

        # Plain asyncpg cannot tell a lost connection from one that the application has closed.
        expected = (TransactionAborted, TransactionError) if connect is Asyncpg else TransactionAborted
        with pytest.raises(expected) as caught:
            queue.enqueue("second", tx=application.tx)

        assert caught.value.connection_lost
        if connect is not Asyncpg:
            assert caught.value.transient
        with suppress(Exception):  # Each library has its own error.
            application.commit()
        assert queue.jobs() == []
