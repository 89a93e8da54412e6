"""A producer or a consumer, for the last release and this one. Each runs until it is told to stop."""

import sys
import time
from pathlib import Path

import rota

role = sys.argv[1]
with rota.open() as store, open(f"{role}.log", "a", buffering=1) as log:
    queue = store.queue("numbers", ordered=True)
    while not Path(f"stop {role}").exists():
        if role == "producer":
            print(*queue.enqueue_many([rota.JobSpec("old", group="ada")] * 2), sep="\n", file=log)
            time.sleep(0.01)
        elif job := queue.claim_one(wait=0.05):
            assert job.ack()
            print(job.id, job.payload, file=log)
