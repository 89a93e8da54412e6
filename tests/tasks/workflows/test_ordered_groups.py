"""A workflow keeps its ordered group from its first step to its end. Contract: L5, F10."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import rota
from rota.testing.clock import ManualClock


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def manual_store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as store:
        yield store


class Bank:
    """Withdrawals that check, pause and debit. `trace` shows how they interleave."""

    def __init__(self, store: rota.Store, pause: str = "sleep") -> None:
        self.app, self.trace, self.failures = rota.App(store), [], []
        self.app.queue("accounts", ordered=True)

        def act(what: str) -> None:
            if what in self.failures:
                self.failures.remove(what)
                raise ConnectionError(what) if what.endswith("calls") else rota.Fail(what)
            self.trace.append(what)

        @self.app.task(queue="accounts", name="withdraw")
        def withdraw(who: str) -> None:
            job = rota.current_job()
            job.step("check", act, f"{who} checks")
            if pause == "sleep":
                job.sleep("cooling off", 10)
            else:
                job.step("call", act, f"{who} calls")
            job.step("debit", act, f"{who} debits")

        self.withdraw = withdraw.using(group="account")
        self.queue = store.queue("accounts")

    def finish(self, clock: ManualClock) -> list[str]:
        for _ in range(5):
            self.app.drain(raises=False)
            clock.advance(60)
        return [what for what in self.trace if not what.endswith("calls")]


@pytest.mark.parametrize("pause", ["sleep", "retry"])
def test_a_redriven_job_waits_for_a_started_workflow(manual_store: rota.Store, clock: ManualClock, pause: str) -> None:
    bank = Bank(manual_store, pause)
    bank.failures += ["A checks", "B calls"]
    first, second = bank.withdraw.enqueue("A"), bank.withdraw.enqueue("B")
    bank.withdraw.enqueue("C")
    bank.app.drain(raises=False)

    bank.queue.redrive([first.id])

    assert bank.queue.explain(first.id).jobs == (second.id,)
    assert bank.finish(clock) == ["B checks", "B debits", "A checks", "A debits", "C checks", "C debits"]


def test_a_half_done_workflow_waits_when_redriven_and_then_keeps_its_group(
    manual_store: rota.Store, clock: ManualClock
) -> None:
    bank = Bank(manual_store, "retry")
    bank.failures += ["A checks", "B debits", "C calls"]
    first, second, _ = map(bank.withdraw.enqueue, "ABC")
    bank.app.drain(raises=False)

    bank.queue.redrive([second.id])
    bank.app.drain(raises=False)
    assert "B debits" not in bank.trace
    bank.queue.redrive([first.id])

    assert bank.finish(clock) == ["B checks", "C checks", "C debits", "A checks", "A debits", "B debits"]


def test_a_signal_does_not_move_a_job_ahead(manual_store: rota.Store, clock: ManualClock) -> None:
    bank = Bank(manual_store)
    _, second = map(bank.withdraw.enqueue, "AB")

    assert second.send(rota.Signal("note", str), "hello")

    assert bank.finish(clock) == ["A checks", "A debits", "B checks", "B debits"]


def test_a_workflow_that_was_signalled_first_keeps_its_group(manual_store: rota.Store, clock: ManualClock) -> None:
    bank = Bank(manual_store)
    bank.failures += ["A checks"]
    first, second = map(bank.withdraw.enqueue, "AB")
    assert second.send(rota.Signal("note", str), "hello")
    bank.app.drain(raises=False)

    bank.queue.redrive([first.id])

    assert bank.finish(clock) == ["B checks", "B debits", "A checks", "A debits"]
