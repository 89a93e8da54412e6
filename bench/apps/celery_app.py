import os

from celery import Celery

from bench.apps import PREFETCH, URL, work

if "BENCH_ROTA_BROKER" in os.environ:
    import rota.contrib.celery

    rota.open(URL, migrate=True).close()

app = Celery(broker=f"rota+{URL}" if "BENCH_ROTA_BROKER" in os.environ else URL)
app.conf.update(
    task_acks_late="BENCH_EARLY_ACK" not in os.environ,
    task_reject_on_worker_lost=True,
    task_ignore_result=True,
    worker_prefetch_multiplier=int(os.environ.get("BENCH_PREFETCH_MULTIPLIER", 128)) if PREFETCH else 1,
    worker_disable_rate_limits=True,
)
enqueue = app.task(work).delay
