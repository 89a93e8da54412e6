"""The recipes for doing work once, in the guides to transactions and tasks."""

from __future__ import annotations

from typing import Any

import pytest

import rota

from .helpers import Load, run_to_the_end

CUSTOMERS = list(range(10))


@pytest.mark.parametrize("is_called", [False, True], ids=["enqueued", "called"])
def test_a_key_from_the_job_id_serves_each_customer_once_despite_a_retry(load: Load, is_called: bool) -> None:
    shop = load("guides/transactions.md", "def create_payment", app=rota.App())
    create_payment, requests = shop.create_payment, []

    def lose_the_fifth_response(amount: int, idempotency_key: str) -> None:
        create_payment(amount, idempotency_key)
        requests.append(idempotency_key)
        if len(requests) == 5:
            raise ConnectionError

    shop.create_payment = lose_the_fifth_response

    @shop.app.task
    def top_up_all() -> None:
        for customer in CUSTOMERS:
            (shop.top_up if is_called else shop.top_up.enqueue)(customer, amount=customer)

    with shop.app.testing() as jobs:
        top_up_all.enqueue()
        run_to_the_end(shop.app, jobs)

    assert len(requests) == (15 if is_called else 11)
    assert sorted(shop.payments.values()) == CUSTOMERS


def test_jobs_that_are_enqueued_with_the_ack_run_once_despite_a_retry(
    load: Load, url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The enqueued task acks too, so this also follows the advice of the warning about called tasks."""
    app, served, attempts = rota.App("memory://"), [], []
    enqueue_many = app.enqueue_many

    def fail_halfway(items: list[Any], **options: Any) -> None:
        attempts.append(rota.current_job().attempts)
        enqueue_many(items[:5], **options)
        if attempts == [1]:
            raise ConnectionError
        enqueue_many(items[5:], **options)

    @app.around
    def fail_after_the_commit() -> Any:
        yield
        if rota.current_job().name == "send_receipts":
            raise ConnectionError

    @app.task(queue="mail")
    def send_receipt(order: int) -> None:
        if rota.current_job().ack():
            served.append(order)

    monkeypatch.setattr(app, "enqueue_many", fail_halfway)
    shop = load("guides/tasks.md", "def send_receipts", app=app, send_receipt=send_receipt)
    with app.testing(url) as jobs:
        shop.send_receipts.enqueue(CUSTOMERS)
        run_to_the_end(app, jobs)

    assert (attempts, sorted(served)) == ([1, 2], CUSTOMERS)
