import os

from celery import Celery

from bench.apps import PREFETCH, URL, work

app = Celery(broker=URL)
app.conf.update(
    task_acks_late="BENCH_EARLY_ACK" not in os.environ,
    task_reject_on_worker_lost=True,
    task_ignore_result=True,
    worker_prefetch_multiplier=128 if PREFETCH else 1,
    worker_disable_rate_limits=True,
)
enqueue = app.task(work).delay
