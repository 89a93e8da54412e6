import os

import rota
from bench.apps import CONCURRENCY, URL, work

app = rota.App(f"{URL}?create=true" if URL.startswith("postgresql") else URL)
app.queue("default", concurrency=CONCURRENCY)


@app.task(processes="BENCH_PROCESSES" in os.environ)
def task(index: int, text: str) -> None:
    work(index, text)


enqueue = task.enqueue


def enqueue_many(calls):
    app.enqueue_many(task.item(*call) for call in calls)
