"""The worker of the crash stress test: `python stress_app.py URL LOG`.

Each step appends a line to the log if it finds its own checkpoint already stored. The worker prints the phases it
reaches, at least 15 for each workflow, so that the test can kill it at any of them.
"""

import math
import os
import random
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import rota

ROUNDS = 5
app = rota.App("memory://", task_defaults={"max_attempts": math.inf, "backoff": 0.1})
app.queue("default", concurrency=4, visibility=2)
bonus = rota.Signal("bonus", int)


def report(phase: str) -> None:
    os.write(1, f"{phase}\n".encode())


@app.around
def report_end() -> Iterator[None]:
    try:
        yield
    finally:
        report(f"end of {rota.current_job().name}")


def add_one(name: str, number: int) -> int:
    job, queue = rota.current_job(), app.store.queue("default")
    if any(step.name == name for step in queue.steps(job.id)) and holds_lease(queue, job.id):
        with Path(sys.argv[2]).open("a") as log:
            log.write(f"{job.id} repeated {name}\n")
    report(name)
    time.sleep(0.005)
    return number + 1


def holds_lease(queue: rota.Queue, job_id: int) -> bool:
    """On a loaded machine, a stalled worker may overlap with its successor."""
    record = queue.get_job(job_id)
    return record is not None and record.worker_id == app.health().worker_id


@rota.atomic(lambda: app.store.transaction())
def book(tx: rota.Transaction, turn: int) -> int | None:
    entry = f"{rota.current_job().id}/{turn}"
    if tx.connection is None:
        tx.enqueue("ledger", entry)
    else:
        tx.connection.execute(f"INSERT INTO ledger VALUES ('{entry}')")
    report("ledger")
    return turn + 1 if turn < ROUNDS else None


@app.task
async def double(number: int) -> int:
    report("child")
    return number * 2


@app.task
def send_bonus(job_id: int) -> None:
    with app.store.transaction() as tx:
        flow.get_result(job_id).send(bonus, 100, tx=tx)
        report("signal")


@app.task
def flow(number: int) -> int:
    job = rota.current_job()
    number = job.step("first", add_one, "first", number)
    job.loop("ledger", book, 1)
    if job.sleep("rest", 0.05, until=bonus):
        raise rota.Fail("a replay has changed the outcome of a sleep")
    total = sum(job.gather("doubles", [double.item(number), double.item(1)]))
    job.step("request", lambda: send_bonus.enqueue(job.id).id)
    # Each job has its own series of sleeps, which race with the signal. A lost wake-up leaves it in the last one.
    rng = random.Random(number)
    durations = [rng.random() / 20 for _ in range(rng.randrange(3))] + [3600] * rng.randrange(2)
    for turn, duration in enumerate(durations):
        if job.sleep(f"turn {turn}", duration, until=bonus):
            break
        job.step(f"remind {turn}", add_one, f"remind {turn}", turn)
    return job.step("last", add_one, "last", total + job.receive(bonus, timeout=3600))


if __name__ == "__main__":
    app.bind(sys.argv[1])
    app.run()
