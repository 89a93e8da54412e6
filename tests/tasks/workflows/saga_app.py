"""The worker of the saga stress test: `python saga_app.py URL DIRECTORY`.

Each effect adds a line to the file `NUMBER.log` in the directory. The worker prints a line before and after it, so that
the test can kill it at either point.
"""

import os
import random
import sys
import time
from pathlib import Path

import rota

STEPS = ["reserve", "charge", "ship"]
app = rota.App("memory://")
app.queue("default", concurrency=4, visibility=1)


def read_effects(directory: Path, number: int) -> list[str]:
    log = directory / f"{number}.log"
    return log.read_text().splitlines() if log.exists() else []


def perform(number: int, step: str) -> None:
    directory, rng = Path(sys.argv[2]), random.Random(f"{number} {step}")
    os.write(1, b"before\n")
    # A broken step recovers once the compensation has begun, so a run that forgot its failure would complete the saga.
    is_compensating = any(effect.startswith("undo") for effect in read_effects(directory, number))
    if rng.random() < 0.15 and step in STEPS and not is_compensating:
        raise rota.Fail("refused") if rng.random() < 0.5 else ConnectionError("down")
    if rng.random() < 0.2 and rota.current_job().attempts == 1:
        raise ConnectionError("flaky")
    with open(directory / f"{number}.log", "a") as log:
        log.write(f"{step}\n")
    os.write(1, b"after\n")
    time.sleep(0.003)


@app.task(backoff=0, keep_done=3600)
def saga(number: int) -> str:
    job, begun = rota.current_job(), []
    try:
        for step in STEPS:
            begun.append(step)
            job.step(step, perform, number, step)
            job.sleep(f"after {step}", 0.05)
    except (rota.StepFailed, rota.Cancelled) as error:
        with job.shield():
            for step in reversed(begun):
                job.step(f"undo {step}", perform, number, f"undo {step}")
                job.sleep(f"after undo {step}", 0.01)
        if isinstance(error, rota.Cancelled):
            raise
        return "compensated"
    return "completed"


if __name__ == "__main__":
    app.bind(sys.argv[1])
    app.run()
