"""The private names of SQLAlchemy mean what Rota takes them to, and a release that drops one causes an error."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from rota.contrib.sqlalchemy.sqlalchemy_internals import connections_of, is_autocommit, is_in_with_block, locks_rows

from .shop import Order


def test_a_transaction_lists_each_of_its_connections_once() -> None:
    first, second = (sa.create_engine("sqlite://", poolclass=sa.NullPool) for _ in range(2))
    with Session(first, binds={Order: second}) as session:
        transaction = session.begin()
        assert connections_of(transaction) == []
        with session.begin_nested():
            used = [session.connection(), session.connection(bind_arguments={"mapper": Order})]
        assert connections_of(transaction) == used


def test_a_session_tells_whether_it_is_in_a_with_block() -> None:
    with Session() as session:
        with session.begin():
            with session.begin_nested():
                pass
            assert is_in_with_block(session)
        with session.begin_nested():
            pass
        assert session.in_transaction()
        assert not is_in_with_block(session)


def test_a_select_tells_whether_it_locks_rows() -> None:
    for statement in sa.select(Order), sa.union(sa.select(Order), sa.select(Order)):
        assert not locks_rows(statement)
        assert locks_rows(statement.with_for_update(read=True))


@pytest.mark.parametrize("level", ["AUTOCOMMIT", "SERIALIZABLE"])
def test_a_connection_tells_whether_it_is_in_autocommit(level: str) -> None:
    plain = sa.create_engine("sqlite://", poolclass=sa.NullPool)
    configured = sa.create_engine("sqlite://", poolclass=sa.NullPool, isolation_level=level)
    for engine in configured, plain.execution_options(isolation_level=level):
        with engine.connect() as connection:
            assert is_autocommit(connection) == (level == "AUTOCOMMIT")


@pytest.mark.parametrize(
    ("read", "name"),
    [
        (connections_of, "_connections"),
        (is_in_with_block, "_trans_context_manager"),
        (locks_rows, "_for_update_arg"),
        (is_autocommit, "_is_autocommit_isolation"),
    ],
)
def test_a_missing_name_is_an_error(read: Callable[[Any], object], name: str) -> None:
    with pytest.raises(RuntimeError, match=f"SQLAlchemy {sa.__version__} has no '{name}'"):
        read(object())
