"""Sends several transactions in one round trip, using libpq's pipeline mode.

psycopg's own pipelines write each statement to the socket separately, which costs more than the round trips it saves.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any

import psycopg
from psycopg.adapt import PyFormat, Transformer
from psycopg.pq import ExecStatus
from psycopg.pq.abc import PGconn, PGresult
from psycopg.waiting import Wait

from rota.engines.base.statements import Request
from rota.engines.postgres.connection import BEGIN, Connection, Cursor, number_placeholders, with_schema


def run_pipeline(connection: Connection, requests: Sequence[Request], timeout: float, replies: list[Any]) -> None:
    """Run each query in a transaction of its own, and append its rows to `replies` once that has committed.

    After an error, the server skips the remaining queries, and the connection must be closed.
    """
    pgconn, transformer = connection.pgconn, Transformer(Cursor(connection))
    queries = []
    for statement, values in requests:
        parameters = transformer.dump_sequence(values, [PyFormat.AUTO] * len(values))
        sql = number_placeholders(with_schema(statement.text, connection.schema)).encode()
        queries.append((sql, parameters, transformer.types, transformer.formats))

    with connection.time_limit(timeout):
        pgconn.enter_pipeline_mode()
        for query in queries:
            pgconn.send_query_params(BEGIN.text.encode(), None)
            pgconn.send_query_params(*query)
            pgconn.send_query_params(b"COMMIT", None)
        pgconn.pipeline_sync()
        for _ in queries:
            _begin, result, _commit = connection.wait(_receive(pgconn, 3))
            connection.replication_watch.check()
            transformer.set_pgresult(result)
            replies.append(transformer.load_rows(0, result.ntuples, tuple))
        connection.wait(_receive(pgconn, 1))
        pgconn.exit_pipeline_mode()


def _receive(pgconn: PGconn, count: int) -> Generator[Wait, Any, list[PGresult]]:
    """Return the next results, and meanwhile send whatever is still buffered."""
    results: list[PGresult] = []
    while len(results) < count:
        while pgconn.is_busy():
            yield Wait.RW if pgconn.flush() else Wait.R
            pgconn.consume_input()
        # `None` separates the results of successive statements.
        if (result := pgconn.get_result()) is not None:
            if result.status == ExecStatus.FATAL_ERROR:
                raise psycopg.OperationalError(result.error_message.decode(errors="replace"), info=result)
            results.append(result)
    return results
