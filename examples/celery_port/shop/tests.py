"""The tests, which are the same with Celery and with Rota."""

from datetime import date
from decimal import Decimal
from unittest import mock

import pytest

from shop import orders, tasks
from shop.models import Order

pytestmark = pytest.mark.django_db
DETAILS = {"total": Decimal("9.95"), "day": date(2030, 1, 31)}


@pytest.fixture
def gateway():
    with mock.patch("shop.gateway.charge") as charge:
        yield charge


@pytest.fixture
def order():
    return Order.objects.create(address="ada@example.org")


def test_an_order_is_charged_and_confirmed(gateway, mailoutbox):
    order = orders.place_order("ada@example.org", **DETAILS)

    gateway.assert_called_once_with(order.id, Decimal("9.95"))
    assert [mail.subject for mail in mailoutbox] == ["Paid 9.95 on 31 January", "How was it?"]
    assert order.payment_job
    assert orders.paid_orders() == 1


@mock.patch("shop.orders.send_email.apply_async")
@mock.patch("shop.tasks.charge.delay")
def test_an_order_schedules_its_tasks(delay, apply_async):
    delay.return_value.id = "7"
    order = orders.place_order("ada@example.org", **DETAILS)

    delay.assert_called_once_with(order.id, DETAILS)
    apply_async.assert_called_once_with((order.id,), {"subject": "How was it?"}, countdown=604800, queue="marketing")


def test_a_cancellation_is_sent_on_commit(order, mailoutbox, django_capture_on_commit_callbacks):
    with django_capture_on_commit_callbacks(execute=True):
        orders.cancel_order(order)
        assert not mailoutbox

    assert [mail.subject for mail in mailoutbox] == ["Cancelled"]


def test_a_payment_is_retried(order, gateway):
    gateway.side_effect = [ConnectionError, None]

    assert tasks.charge.apply((order.id, DETAILS)).successful()
    assert tasks.count_paid.apply().get() == 1


def test_a_payment_fails_after_three_attempts(order, gateway):
    gateway.side_effect = ConnectionError("the bank is down")
    result = tasks.charge.apply(kwargs={"order_id": order.id, "details": DETAILS})

    assert (result.state, gateway.call_count) == ("FAILURE", 3)
    with pytest.raises(ConnectionError, match="the bank is down"):
        result.get()
