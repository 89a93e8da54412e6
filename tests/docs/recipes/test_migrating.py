"""The recipes in the migration guides."""

from __future__ import annotations

import os
from datetime import timedelta
from pathlib import Path

import pytest
import rq
from redis import Redis

from support.workers import run_script

from .helpers import DAY, Load, read_block, read_prose


def test_a_redelivered_job_is_forwarded_once(load: Load) -> None:
    recipe = load("migrating/other-queues.md", "def forward")
    with recipe.app.testing() as jobs:
        recipe.forward("a", 42)
        assert recipe.app.drain() == 1
        jobs.clock.advance(DAY)

        recipe.forward("a", 42)
        recipe.forward("b", 43)

        assert [job.payload for job in jobs.enqueued()] == [{"order": 43}]


@pytest.mark.long
def test_scheduled_and_deferred_rq_jobs_count_as_left(
    load: Load, redis_url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("REDIS_URL", redis_url)
    with Redis.from_url(redis_url) as redis:
        queue = rq.Queue("default", connection=redis)
        scheduled = queue.enqueue_in(timedelta(days=1), "shop.send_receipt", 1)
        queue.enqueue("shop.send_receipt", 2, depends_on=scheduled)
        assert queue.is_empty()

    load("migrating/other-queues.md", "jobs left", os=os, Redis=Redis, Queue=rq.Queue)

    assert capsys.readouterr().out == "2 jobs left\n"


# The payment provider ignores a key that it has seen before.
RQ_SHOP = """
import rota, rq

app, payments, effects = rota.App("memory://"), {}, []

@app.task
def ship(order): effects.append(f"shipped {order}")

@app.task(name="top_up")
def native_top_up(amount): payments.setdefault(f"shop-{rota.current_job().id}", amount)

@ship.on_success
def native_notify(job, result): effects.append("notified")
"""
RQ_UNCHANGED = """
def top_up(amount): payments.setdefault(f"shop-{rq.get_current_job().id}", amount)

def notify(job, connection, result): effects.append("notified")
"""
RQ_CONVERTED = "top_up, notify = native_top_up, native_notify"
SWITCH_FROM_RQ = """
import sys, redis, rq

queue = rq.Queue(connection=redis.Redis.from_url(sys.argv[1]))
for amount in (10, 20, 30):
    queue.enqueue("shop.top_up", amount)
queue.enqueue("shop.ship", 1, retry=rq.Retry(max=3), on_success=rq.Callback("shop.notify"))

import shop

shop.native_top_up.enqueue(40)
shop.ship.enqueue(2)
worker = rq.SimpleWorker([queue])
worker.subscribe = lambda: None  # After a short burst, RQ can wait a minute for its command listener to end.
worker.work(burst=True, logging_level="CRITICAL")
shop.app.drain()
print(sum(shop.payments.values()), *map(shop.effects.count, ["shipped 1", "shipped 2", "notified"]))
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("functions", "paid", "shipments", "notifications"),
    [
        pytest.param(RQ_UNCHANGED, 100, 1, 2, id="as advised"),
        pytest.param(RQ_CONVERTED, 50, 4, 1, id="converted too early", marks=pytest.mark.long),
    ],
)
def test_waiting_rq_jobs_need_their_functions_unchanged(
    tmp_path: Path, valkey_url: str, functions: str, paid: int, shipments: int, notifications: int
) -> None:
    guide = read_prose("migrating/other-queues.md")
    assert "Until RQ has drained, change nothing else in the function or its callbacks" in guide
    assert "If the function uses RQ's API, leave it undecorated and convert a copy" in guide
    (tmp_path / "shop.py").write_text(RQ_SHOP + functions)

    done = run_script(tmp_path, SWITCH_FROM_RQ, valkey_url.partition("?")[0].replace("valkey:", "redis:"))

    assert done.stdout == f"{paid} {shipments} 1 {notifications}\n", done.stderr


NATIVE_CHARGE = """
import rota

app, payments, DECLINED = rota.App("sqlite:///shop.db"), {}, 0

def pay(order, job_id):
    if order == DECLINED:
        raise ValueError("card declined")
    payments[f"shop-{job_id}"] = order

@app.task(retry_on=())
def charge_order(order: int): pay(order, rota.current_job().id)
"""
CELERY_UNCHANGED = """
import celery, jobs, rota.contrib.celery

app = celery.Celery("shop", broker="rota+sqlite:///shop.db")

@app.task(bind=True, acks_late=True)
def charge(self, order): jobs.pay(order, self.request.id)
"""
SWITCH_FROM_CELERY = """
import time, jobs
from celery.contrib.testing.worker import start_worker
from shop import app, charge

effects = []

@app.task(acks_late=True)
def note(effect): effects.append(effect)

jobs.pay(1, charge.apply_async([1], retries=1).id)  # The first attempt paid, but its response was lost.
(charge.si(jobs.DECLINED) | note.si("shipped")).delay()
charge.apply_async([jobs.DECLINED], link_error=note.si("apologized"))

jobs.charge_order.enqueue(2)
with start_worker(app, perform_ping_check=False, redirect_stdouts=False):
    while (stats := jobs.app.store.queue("celery").stats()).pending or stats.processing:
        time.sleep(0.01)
jobs.app.drain(raises=False)
print(sorted(jobs.payments.values()), effects)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("is_forwarded", "paid", "effects"),
    [
        pytest.param(False, [1, 2], ["apologized"], id="as advised"),
        pytest.param(True, [1, 1, 2], ["shipped"], id="forwarded", marks=pytest.mark.long),
    ],
)
def test_waiting_celery_retries_chains_and_callbacks_need_their_task_unchanged(
    tmp_path: Path, is_forwarded: bool, paid: list[int], effects: list[str]
) -> None:
    page = "migrating/celery.md"
    assert "chord, has or is a callback, or uses its ID as an idempotency key, leave it unchanged" in read_prose(page)
    (tmp_path / "jobs.py").write_text(NATIVE_CHARGE)
    (tmp_path / "shop.py").write_text(read_block(page, "WEEK") if is_forwarded else CELERY_UNCHANGED)

    done = run_script(tmp_path, SWITCH_FROM_CELERY)

    assert done.stdout == f"{paid} {effects}\n", done.stderr
