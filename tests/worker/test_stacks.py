"""Seeing where a job is stuck: in the error of its timeout, and in its worker's report."""

import re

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


@pytest.fixture
def stacks(store, monkeypatch):
    """Make workers report every job's stack at once, and return a function that reads them."""
    monkeypatch.setattr(reporter, "INTERVAL", 0.02)
    monkeypatch.setattr(reporter, "STACKS_AFTER", 0)
    monkeypatch.setattr(process, "STACK_INTERVAL", 0.02)
    return lambda: [job.stack or "" for worker in store.workers() for job in worker.running]


@pytest.mark.parametrize(("room", "expected"), [(10_000, "in stuck_on_loop\n"), (0, "Left out")])
def test_every_stuck_job_has_a_stack_or_the_reason_for_none(running, stacks, monkeypatch, room, expected):
    """Contract: K4."""
    monkeypatch.setattr(reporter, "MAX_STACK_CHARACTERS", room)
    app.enqueue_many([stuck_app.endless_on_loop.item(SECRET)] * 25)
    running(app, grace=0, concurrency=30)

    until(lambda: sum(expected in stack for stack in stacks()) == 25)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("in_thread", ["in_parallel", "stuck_in_step", "stuck_in_sibling"]),
        ("on_loop", ["stuck_in_async_step"]),
        pytest.param("in_process", ["in_parallel", "stuck_in_step", "stuck_in_sibling"], marks=pytest.mark.long),
    ],
)
def test_a_stack_goes_on_into_parallel_steps(running, stacks, name, expected):
    """Contract: K4."""
    getattr(stuck_app, f"parallel_{name}").enqueue(SECRET)
    running(app, grace=0)

    def functions():
        return re.findall(r'stuck_app\.py", line \d+, in (\w+)', "".join(stacks()))

    until(lambda: functions() == [f"parallel_{name}", *expected])
    assert not re.search(f"{SECRET}|in join", "".join(stacks()))


def test_a_parallel_step_without_a_frame_of_its_own_is_named(running, stacks):
    """Contract: K4."""
    stuck_app.parallel_in_builtin.enqueue(SECRET)
    running(app, grace=0)

    until(lambda: re.search(r"(?s)in parallel_in_builtin\n.*step 'lock'", "".join(stacks())))
