"""The shop's tasks."""

import time

from celery import Task, shared_task, signals
from celery.exceptions import SoftTimeLimitExceeded
from config.celery import app
from django.db import transaction

from shop.models import Event

gateway = {}


class Declined(Exception):
    pass


@signals.worker_process_init.connect
def connect_to_gateway(**kwargs):
    gateway["is_connected"] = True


@signals.task_failure.connect
def record_failure(task_id, exception, **kwargs):
    note(task_id, f"failed with {type(exception).__name__}")


class TenantTask(Task):
    """Takes a `tenant` argument that the function does not see."""

    def __call__(self, *args, tenant, **kwargs):
        self.tenant = tenant
        return super().__call__(*args, **kwargs)

    def on_retry(self, exc, task_id, args, kwargs, einfo):
        note(args[0], "retrying")


@shared_task
def note(order, text):
    Event.objects.create(order=order, text=text)


@app.task(base=TenantTask, bind=True, throws=(Declined,), typing=False, acks_late=True)
@transaction.atomic
def charge(self, order, amount):
    note(order, f"charged {amount} for {self.tenant}")
    if self.request.retries == 0:
        raise self.retry(countdown=0.1)
    if amount > 100:
        raise Declined(amount)
    return {"amount": amount, **gateway}


@shared_task
def price(quantity):
    if quantity < 0:
        raise ValueError(quantity)
    return quantity * 10


@shared_task
def total(prices):
    return sum(prices)


@shared_task
def apologize(request, exc, traceback, order):
    note(order, "apologized")


@shared_task(time_limit=1)
def export(order, seconds):
    try:
        note(order, "exporting")
        time.sleep(seconds)
    except SoftTimeLimitExceeded:
        return "partial"
    return "complete"
