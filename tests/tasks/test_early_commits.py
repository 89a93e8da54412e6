"""A task that commits `tx.connection` inside the block. Contract: X1."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import pytest

import rota

pytestmark = pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)


def run_deposit(app: rota.App, helper: Callable[[Any], object]) -> tuple[str, int, int]:
    """Return the job's state, its attempts and the number of deposits."""

    @app.task(backoff=0, keep_done=60)
    def deposit() -> None:
        with app.store.transaction() as tx:
            tx.connection.execute("SELECT 1")
            tx.enqueue("ledger", 30)
            helper(tx.connection)
            rota.current_job().ack(tx=tx)

    result = deposit.enqueue()
    app.drain(raises=False)
    return result.record().state, result.record().attempts, len(app.store.queue("ledger").jobs())


def commit_with_block(connection: Any) -> None:
    with connection:
        pass


@pytest.mark.parametrize("helper", [lambda connection: connection.commit(), commit_with_block])
def test_a_commit_is_refused(app: rota.App, jobs: Any, helper: Callable[[Any], object]) -> None:
    assert run_deposit(app, helper) == ("dead", 1, 0)
    assert "remove the commit" in jobs.records("dead")[0].last_error


@pytest.mark.parametrize("fails_afterwards", [False, True])
def test_a_commit_statement_is_never_repeated(app: rota.App, jobs: Any, engine: str, fails_afterwards: bool) -> None:
    def helper(connection: Any) -> None:
        connection.execute("COMMIT")
        if fails_afterwards:
            raise ConnectionError("the bank is down")

    assert run_deposit(app, helper) == ("dead", 1, 0 if engine == "sqlite" else 1)


def test_the_block_still_commits_after_a_swallowed_refusal(app: rota.App, jobs: Any) -> None:
    def helper(connection: Any) -> None:
        with suppress(Exception):
            connection.commit()

    assert run_deposit(app, helper) == ("done", 1, 1)


def test_a_helper_that_rolls_back_and_raises_is_retried(app: rota.App, jobs: Any) -> None:
    def helper(connection: Any) -> None:
        if rota.current_job().attempts == 1:
            connection.rollback()
            raise ConnectionError("the bank is down")

    assert run_deposit(app, helper) == ("done", 2, 1)


def test_an_async_commit_is_refused(app: rota.App, jobs: Any, engine: str) -> None:
    @app.task(backoff=0)
    async def deposit() -> None:
        async with app.store.as_async().transaction() as tx:
            await tx.enqueue("ledger", 30)
            tx.connection.commit() if engine == "sqlite" else await tx.connection.commit()

    result = deposit.enqueue()
    app.drain(raises=False)

    assert (result.record().state, result.record().attempts, app.store.queue("ledger").jobs()) == ("dead", 1, [])
