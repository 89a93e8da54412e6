"""These tests need a running worker and beat. They do not know which broker they use."""

import os
import time
from decimal import Decimal
from uuid import uuid4

import django
import pytest
from celery import chord, group
from celery.exceptions import ChordError, TaskRevokedError, TimeLimitExceeded
from celery.result import AsyncResult
from django.db import transaction

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "config.settings")
django.setup()

from newsletter.tasks import send  # noqa: E402
from shop import tasks  # noqa: E402
from shop.models import Event  # noqa: E402

WAIT = {"timeout": 60, "interval": 0.05}


@pytest.fixture
def order():
    return str(uuid4())


def wait_for(order, text):
    deadline = time.monotonic() + WAIT["timeout"]
    while text not in Event.history(order):
        assert time.monotonic() < deadline, Event.history(order)
        time.sleep(WAIT["interval"])


def test_base_class_retry_and_worker_signal(order):
    result = tasks.charge.delay(order, Decimal("9.50"), tenant="acme")
    assert AsyncResult(result.id).get(**WAIT) == {"amount": Decimal("9.50"), "is_connected": True}
    assert Event.history(order) == ["retrying", "charged 9.50 for acme"]


def test_expected_error_and_task_signal(order):
    result = tasks.charge.delay(order, 500, tenant="acme")
    with pytest.raises(tasks.Declined):
        result.get(**WAIT)
    wait_for(result.id, "failed with Declined")


def test_chain_and_chord():
    workflow = group(tasks.price.s(1), tasks.price.s(2)) | tasks.total.s() | tasks.price.s()
    assert workflow.delay().get(**WAIT) == 300


def test_failed_chord_calls_its_errback(order):
    result = chord([tasks.price.s(1), tasks.price.s(-1)], tasks.total.s().on_error(tasks.apologize.s(order))).delay()
    with pytest.raises((ChordError, ValueError)):
        result.get(**WAIT)
    wait_for(order, "apologized")


def test_route_and_rate_limit_of_a_reusable_task():
    sent_at = time.time()
    sent = group(send.s(f"{name}@example.org") for name in "abcd").delay().get(**WAIT)
    assert {each["queue"] for each in sent} == {"mail"}
    assert max(each["at"] for each in sent) - sent_at > 1.4


def test_time_limits(order):
    assert tasks.export.apply_async((order, 600), soft_time_limit=5, time_limit=600).get(**WAIT) == "partial"
    with pytest.raises(TimeLimitExceeded):
        tasks.export.delay(order, 600).get(**WAIT)


def test_revoke_and_expiry(order):
    assert tasks.app.control.revoke(order, reply=True, limit=1, timeout=WAIT["timeout"])
    revoked = tasks.note.apply_async((order, "revoked"), task_id=order)
    expired = tasks.note.apply_async((order, "expired"), countdown=0.5, expires=0.1)
    for result in revoked, expired:
        with pytest.raises(TaskRevokedError):
            result.get(**WAIT)
    assert Event.history(order) == []


def test_terminate(order):
    result = tasks.export.apply_async((order, 600), time_limit=600)
    wait_for(order, "exporting")
    assert result.state == "STARTED"
    result.revoke(terminate=True)
    with pytest.raises(TaskRevokedError):
        result.get(**WAIT)


def test_sending_on_commit(order):
    with transaction.atomic():
        tasks.note.delay_on_commit(order, "confirmed")
    wait_for(order, "confirmed")


def test_beat():
    wait_for("stock", "counted")
