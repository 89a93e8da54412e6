import os

import rota
from bench.apps import URL, work

GROUPS = [f"tenant-{index}" for index in range(int(os.environ["BENCH_GROUPS"]))]

app = rota.App(f"{URL}?create=true" if URL.startswith("postgresql") else URL)
app.queue("default", ordered="BENCH_ORDERED" in os.environ)
task = app.task(work)
enqueuers = [task.using(group=group) for group in GROUPS] or [task]


def enqueue(index, text):
    enqueue_many([(index, text)])


def enqueue_many(calls):
    app.enqueue_many(enqueuers[index % len(enqueuers)].item(index, text) for index, text in calls)
