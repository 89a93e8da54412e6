"""Seeing where a job is stuck: in the error of its timeout, and in its worker's report."""

import pytest

from rota.worker import policy
from rota.worker.executors import process
from rota.worker.maintenance import reporter
from support.wait import until
from worker import stuck_app
from worker.stuck_app import app

pytestmark = pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
SECRET = "hunter2"


def long(*names):
    return [pytest.param(name, marks=pytest.mark.long) for name in names]


@pytest.fixture(autouse=True)
def _bound(store, running):
    app.bind(store)
    stuck_app.proceed.clear()
    yield
    stuck_app.proceed.set()


@pytest.mark.parametrize(
    "name",
    ["in_thread", "on_loop", *long("batch_in_thread", "batch_on_loop", "blocking_loop", "in_process", "with_gil")],
)
def test_timeout_stores_where_the_job_was(store, running, monkeypatch, name):
    """Contract: K4."""
    monkeypatch.setattr(policy, "MAX_OVERRUN", 0)
    getattr(stuck_app, name).enqueue(SECRET)
    running(app)

    (job,) = until(store.queue().dead_letters)

    assert job.cause.startswith(f"TimeoutError (stuck_{name}, worker/stuck_app.py:")
    assert job.last_error.splitlines()[1].endswith(f"in {name}")
    assert job.last_error.endswith("\nTimeoutError: timed out after 0.3 s")
    assert SECRET not in job.last_error


@pytest.mark.parametrize("name", ["in_thread", "on_loop", *long("in_process")])
def test_report_has_the_stacks_of_old_jobs(store, running, monkeypatch, name):
    """Contract: K4."""
    monkeypatch.setattr(reporter, "INTERVAL", 0.02)
    monkeypatch.setattr(process, "STACK_INTERVAL", 0.02)
    job_id = getattr(stuck_app, f"endless_{name}").enqueue(SECRET).id
    running(app, grace=0)

    def reported():
        return {job.id: job.stack for worker in store.workers() for job in worker.running}

    assert until(reported) == {job_id: None}
    monkeypatch.setattr(reporter, "STACKS_AFTER", 0)
    until(lambda: f"in stuck_{name}\n" in (reported()[job_id] or ""))
    assert SECRET not in reported()[job_id]
