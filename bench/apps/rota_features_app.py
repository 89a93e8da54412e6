import os
import random
import time

import rota
from bench.apps import URL, work

app = rota.App(f"{URL}?create=true" if URL.startswith("postgresql") else URL)


def call_model(indexes: list[int]) -> None:
    time.sleep(0.02 + 0.0001 * len(indexes))
    for index in indexes:
        work(index, "")


def call_model_for_one(index: int) -> None:
    call_model([index])


@app.task(keep_done=60)
def emit_times(count: int) -> None:
    for _ in range(count):
        time.sleep(random.uniform(0.01, 0.05))
        rota.current_job().emit(time.monotonic())


if "BENCH_MICROBATCH" in os.environ:
    task = app.microbatch(size=100, queue="model")(call_model)
else:
    app.queue("model", concurrency=1)
    task = app.task(queue="model")(call_model_for_one)


def enqueue(index, text):
    task.enqueue(index)


def enqueue_many(calls):
    app.enqueue_many(task.item(index) for index, _ in calls)
