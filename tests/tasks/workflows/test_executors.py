"""Workflows on a real worker."""

from collections.abc import Iterator

import pytest

import rota
from support.wait import WAIT_TIMEOUT, until
from support.workers import SQLITE, WorkerThread, logged
from tasks.workflows import executor_app

pytestmark = SQLITE


@pytest.fixture
def worker(url: str) -> Iterator[WorkerThread]:
    with rota.open(url) as store:
        executor_app.app.bind(store)
        worker = WorkerThread(executor_app.app, grace=None)
        yield worker
        worker.stop()


def test_a_workflow_runs_in_a_child_process(worker: WorkerThread, caplog: pytest.LogCaptureFixture) -> None:
    """Contract: F5, F11."""
    result = executor_app.total.enqueue()
    until(lambda: result.record().releases)

    result.send(executor_app.go, 4)

    assert result.get(WAIT_TIMEOUT) == 14
    assert [record.attempts for record in logged(caplog, "job_failed")] == [1, 1]


@pytest.mark.long
def test_a_stopping_worker_releases_workflows_between_rounds(worker: WorkerThread) -> None:
    """Contract: F11."""
    queue = worker.app.store.queue("default")
    tasks = [executor_app.endless_without_timeout, executor_app.endless_asyncio, executor_app.endless_process]
    results = [task.enqueue() for task in tasks]
    until(lambda: all(queue.steps(result.id) for result in results))

    worker.stop()

    assert [(job.state, job.attempts) for job in queue.jobs()] == [("pending", 0)] * 3


@pytest.mark.long
def test_a_run_yields_after_half_of_its_timeout(worker: WorkerThread) -> None:
    """Contract: F11."""
    tasks = [executor_app.endless_thread, executor_app.endless_asyncio, executor_app.endless_process_with_timeout]
    results = [task.enqueue() for task in tasks]

    until(lambda: all(result.record().releases for result in results))


@pytest.mark.long
def test_a_child_process_has_its_jobs_version_and_inbox(worker: WorkerThread) -> None:
    """Contract: F18, F19."""
    result = executor_app.listen.enqueue()

    assert result.send(executor_app.chat, "hello", key="1")

    assert result.get(WAIT_TIMEOUT) == "hello"
    until(lambda: executor_app.hook_versions == [2])
