"""The worker of the saga storm: `python saga_app.py URL DIRECTORY`.

Each effect creates the file `NUMBER.STEP` in the directory. The worker prints a line before and after it, so that the
test can kill it at either point.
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


def perform(number: int, step: str) -> None:
    directory, rng = Path(sys.argv[2]), random.Random(f"{number} {step}")
    os.write(1, b"before\n")
    # A broken step recovers once the compensation has begun, so a run that forgot its failure would complete the saga.
    is_compensating = any((directory / f"{number}.undo {name}").exists() for name in STEPS)
    if rng.random() < 0.15 and not (is_compensating and step in STEPS):
        raise rota.Fail("refused") if rng.random() < 0.5 else ConnectionError("down")
    if rng.random() < 0.2 and rota.current_job().attempts == 1:
        raise ConnectionError("flaky")
    (directory / f"{number}.{step}").touch()
    os.write(1, b"after\n")
    time.sleep(0.003)


@app.task(backoff=0, keep_done=3600)
def saga(number: int) -> str:
    job, done = rota.current_job(), []
    try:
        for step in STEPS:
            job.step(step, perform, number, step)
            done.append(step)
    except rota.StepFailed:
        for step in reversed(done):
            job.step(f"undo {step}", perform, number, f"undo {step}")
            job.sleep(f"after undo {step}", 0.01)
        return "compensated"
    return "completed"


if __name__ == "__main__":
    app.bind(sys.argv[1])
    app.run()
