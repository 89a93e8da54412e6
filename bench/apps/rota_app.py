import os

import rota
from bench.apps import CONCURRENCY, URL, async_work, work
from rota.client import group_commit

if "BENCH_NO_GROUP_COMMIT" in os.environ:
    group_commit.MAX_JOB_CHARACTERS = 0

app = rota.App(f"{URL}?create=true" if URL.startswith("postgresql") else URL)
app.queue("default", concurrency=CONCURRENCY)

if "BENCH_ASYNC" in os.environ:
    task = app.task(async_work)
else:

    @app.task(processes="BENCH_PROCESSES" in os.environ)
    def task(index: int, text: str) -> None:
        work(index, text)


enqueue, aenqueue = task.enqueue, task.aenqueue


def enqueue_many(calls):
    app.enqueue_many(task.item(*call) for call in calls)
