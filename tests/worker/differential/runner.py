"""Runs each program of the scenario in every way that it can run, and writes what was observed to `seen.json`."""

from __future__ import annotations

import gc
import json
import logging
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import patch

import rota
from worker.differential import factors, programs
from worker.differential.programs import NEIGHBOUR, SCENARIO, TIMEOUT, app

FUNCTIONS = {
    "thread": programs.run,
    factors.ONE_ERROR: programs.run,
    "async": programs.arun,
    "decorated async": programs.decorated(programs.arun),
    "drain": programs.run,
    "async drain": programs.arun,
    "batch": programs.run_batch,
    "async batch": programs.arun_batch,
    "decorated async batch": programs.decorated(programs.arun_batch),
}


def enqueue(key: str, way: str, *, times_out: bool) -> tuple[rota.Queue, int]:
    from rota.contrib.django import get_app
    from worker.differential import django_programs

    if "django" in way:
        alias = "with_timeout" if times_out else "default"
        result = (django_programs.arun if "async" in way else django_programs.run).using(backend=alias).enqueue(key)
        return get_app(alias).store.queue(), int(result.id.partition("-")[0])
    options: dict[str, Any] = {"name": key, "timeout": TIMEOUT if times_out else None}
    if way == "process":
        task = programs.in_process_with_timeout if times_out else programs.in_process
    elif way == "ordered":
        task = app.task(queue="ordered", **options)(programs.run).using(group=key)
        return app.store.queue("ordered"), task.enqueue(key).id
    elif "batch" in way:
        task = app.microbatch(size=2, wait=0.1, queue="batches", **options)(FUNCTIONS[way])
        task.enqueue(NEIGHBOUR)
    else:
        task = app.task(**options)(FUNCTIONS[way])
    return app.store.queue("batches" if "batch" in way else "default"), task.enqueue(key).id


def enqueue_all(ways: list[str]) -> dict[str, tuple[rota.Queue, int]]:
    return {
        f"{number}/{way}": enqueue(f"{number}/{way}", way, times_out=program["ending"] == "time out")
        for number, program in enumerate(SCENARIO["programs"])
        for way in ways
        if way in SCENARIO["ways"] and factors.can_run(program, way)
    }


def inspect(queue: rota.Queue, job_id: int) -> dict[str, Any]:
    job, stream = queue.get_job(job_id), []
    assert job is not None
    if job.state in ("done", "dead"):
        with suppress(rota.JobDead):
            stream.extend([entry.run, entry.value] for entry in queue.stream(job_id))
    return {
        "state": job.state,
        "attempts": job.attempts,
        "errors": [failure.error for failure in job.failures],
        "result": job.result,
        "progress": job.progress and repr(job.progress),
        "stream": stream,
        "job log": [line.rpartition(": ")[2] for line in queue.logs(job_id)],
        "steps": [[step.kind, step.name] for step in queue.steps(job_id)],
    }


def main() -> None:
    from worker.differential import django_programs  # isort: skip
    from rota.contrib.django import get_app

    worker_log = logging.getLogger("rota.worker")
    worker_log.propagate = False
    worker_log.addHandler(programs.WorkerLog())
    django_apps = [get_app(alias) for alias in django_programs.BACKENDS]
    for django_app in django_apps:
        programs.instrument(django_app, "default")

    # A transaction left open makes Rota collect garbage, which stalls every job. Keep that short of their timeouts.
    gc.freeze()
    jobs = enqueue_all(["drain", "async drain"])
    app.drain(raises=False)
    jobs |= enqueue_all([way for way in (*factors.WAYS, factors.ONE_ERROR) if "drain" not in way])
    # A micro-batch call cannot see its timeout, so it hangs for good. `test_microbatch.py` covers the wait for it.
    patch("rota.worker.microbatch.policy", MAX_OVERRUN=0).start()
    patch("rota.worker.poller.Poller.is_alone", return_value=True).start()  # Short jobs can beat the first count.
    for each in (app, *django_apps):
        each.run(burst=True, signals=False)

    seen: dict[str, Any] = defaultdict(lambda: defaultdict(list))
    for key, job in jobs.items():
        seen[key].update(inspect(*job))
    for key, kind, value in map(json.loads, Path("notes.jsonl").read_text().splitlines()):
        seen[key][kind].append(value)
    for job in app.store.queue("follow_ups").jobs(limit=1_000):
        seen[job.payload["key"]]["follow-ups"].append(job.name)
    seen[NEIGHBOUR]["dead"] = [
        job.name for job in app.store.queue("batches").dead_letters(limit=1_000) if job.payload["item"] == NEIGHBOUR
    ]
    Path("seen.json").write_text(json.dumps(seen))


if __name__ == "__main__":
    main()
