"""An app for the last release and this one. As a script, it enqueues for a tenant until it is told to stop."""

import itertools
import sys
import time
from pathlib import Path

import rota

app = rota.App()
app.queue("ledger", ordered=True, concurrency=4)


def record(tenant: str, event: str) -> None:
    with open("events.log", "a") as log:
        log.write(f"{rota.__version__} {tenant} {event}\n")


@app.task(queue="ledger", max_attempts=1)
def post(tenant: str, number: int) -> None:
    record(tenant, f"{number}a")


@app.task(queue="ledger", max_attempts=1)
def transfer(tenant: str, number: int) -> None:
    job = rota.current_job()
    job.step("withdraw", record, tenant, f"{number}a")
    job.sleep("clear", 0.01)
    job.step("deposit", record, tenant, f"{number}b")


if __name__ == "__main__":
    tenant = sys.argv[1]
    for number in itertools.count():
        if Path("stop").exists():
            break
        task = post if number % 5 else transfer
        task.using(group=tenant, unique_key=f"{tenant}-{number}").enqueue(tenant, number)
        time.sleep(0.1)
    Path(f"{tenant}.count").write_text(str(number))
