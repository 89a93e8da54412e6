"""The advice on using an ordered group as a lock, in the guides to workflows and groups."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg

import rota
from rota.testing import Testing as Jobs
from support.wait import WAIT_TIMEOUT, until

from .helpers import HOUR, read_inline_code


class Account:
    """A balance of 100, and a workflow that checks it, waits and withdraws 80. Only one such withdrawal may pass."""

    def __init__(self) -> None:
        self.app, self.balance, self.is_down = rota.App(), 100, False
        options = ", ".join(read_inline_code("guides/workflows.md", r'on_dead="\w+"'))
        self.app.queue("accounts", ordered=True, **eval(f"dict({options})"))

        @self.app.task(queue="accounts")
        def withdraw() -> None:
            job = rota.current_job()
            if job.step("check", self.check):
                job.sleep("cooling off", HOUR)
                job.step("debit", self.debit)

        self.withdraw = withdraw.using(group="account-1")

    def check(self) -> bool:
        if self.is_down:
            self.is_down = False
            raise rota.Fail("the bank is down")
        return self.balance >= 80

    def debit(self) -> None:
        self.balance -= 80


def finish_withdrawals(account: Account, jobs: Jobs) -> None:
    for _ in range(3):
        account.app.drain()
        jobs.clock.advance(HOUR)
    assert jobs.records() == []


def test_a_redriven_workflow_does_not_run_during_the_wait_of_the_next_one() -> None:
    account = Account()
    with account.app.testing() as jobs:
        account.is_down = True
        first = account.withdraw.enqueue()
        account.withdraw.enqueue()
        account.app.drain(raises=False)

        jobs.store.queue("accounts").redrive([first.id])
        jobs.store.queue("accounts").resume("account-1")
        finish_withdrawals(account, jobs)

    assert account.balance == 20


def test_a_workflow_that_commits_late_does_not_run_during_the_wait_of_the_next_one(postgres_url: str) -> None:
    account, locks = Account(), read_inline_code("guides/groups.md", "SELECT [^`]+")

    def request(connection: psycopg.Connection[Any]) -> None:
        for lock in locks:
            connection.execute(lock, [1])
        account.withdraw.using(tx=connection).enqueue()

    def request_and_commit() -> None:
        request(fast)
        fast.commit()

    def is_blocked() -> bool:
        return slow.execute("SELECT pg_blocking_pids(%s) != '{}'", [fast_pid]).fetchall() == [(True,)]

    with (
        account.app.testing(postgres_url) as jobs,
        psycopg.connect(postgres_url) as fast,
        ThreadPoolExecutor(1) as pool,
        psycopg.connect(postgres_url) as slow,
    ):
        fast_pid = fast.info.backend_pid
        slow.execute("CREATE TABLE accounts AS SELECT 1 AS id")
        slow.commit()

        request(slow)
        second = pool.submit(request_and_commit)
        until(lambda: second.done() or is_blocked())
        account.app.drain()
        slow.commit()
        second.result(WAIT_TIMEOUT)
        slow.execute("DROP TABLE accounts")
        slow.commit()
        finish_withdrawals(account, jobs)

    assert account.balance == 20
