"""Job outcomes: retries, dead letters, results, unknown tasks and failure logs."""

from __future__ import annotations

import asyncio
import logging
import subprocess
import sys
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

import rota
from support.wait import WAIT_TIMEOUT


def test_exceptions_are_retried_until_attempts_run_out(app: rota.App, jobs: Any) -> None:
    @app.task(max_attempts=2, backoff=10)
    def send() -> None:
        raise ConnectionError("down")

    result = send.enqueue()
    with pytest.raises(ConnectionError, match="down"):
        app.drain()
    assert app.drain() == 0
    jobs.clock.advance(10)
    assert app.drain(raises=False) == 1
    with pytest.raises(rota.JobDead, match=r"max attempts exceeded\): ConnectionError: down") as caught:
        result.get(wait=0)
    # The CLI cannot open a memory store.
    assert ("rota show" in str(caught.value)) == ("memory:" not in repr(jobs.store))
    assert len(caught.value.record.failures) == 2


@pytest.mark.parametrize(
    ("options", "error", "state"),
    [
        ({}, KeyError(), "pending"),
        ({"fail_on": LookupError}, KeyError(), "dead"),
        ({"fail_on": (ValueError, OSError)}, KeyError(), "pending"),
        ({"retry_on": ConnectionError}, KeyError(), "dead"),
        ({"retry_on": ConnectionError}, ConnectionResetError(), "pending"),
        ({"retry_on": OSError, "fail_on": ConnectionError}, ConnectionResetError(), "dead"),
        ({"retry_on": OSError}, rota.Retry(delay=5), "pending"),
        ({"fail_on": Exception}, rota.Retry(delay=5), "pending"),
        # An asyncio.TaskGroup raises a group.
        ({"fail_on": LookupError}, ExceptionGroup("", [KeyError()]), "dead"),
        ({"fail_on": LookupError}, ExceptionGroup("", [KeyError(), OSError()]), "dead"),
        ({}, ExceptionGroup("", [ExceptionGroup("", [rota.Fail("no")])]), "dead"),
        ({"retry_on": OSError}, SystemExit(1), "pending"),
        ({}, rota.Fail("no"), "dead"),
    ],
)
def test_retry_on_and_fail_on(app: rota.App, options: dict[str, Any], error: BaseException, state: str) -> None:
    @app.task(**options)
    def send() -> None:
        raise error

    with app.testing():
        result = send.enqueue()
        assert app.drain(raises=False) == 1
        job = result.record()
    assert job is not None
    assert job.state == state


def test_results_are_kept_if_a_return_type_is_annotated(app: rota.App, jobs: Any) -> None:
    @app.task
    def nothing() -> None: ...

    @app.task
    def unknown():  # type: ignore[no-untyped-def]
        return 5

    @app.task(keep_done=60)
    def kept():  # type: ignore[no-untyped-def]
        return 5

    @app.task
    def five() -> int:
        return 5

    results = [task.enqueue() for task in (nothing, unknown, kept, five)]
    assert app.drain() == 4
    for result in results[:2]:
        assert result.record() is None
        with pytest.raises(ValueError, match=r"keep_done=3600"):
            result.get(wait=0)
    assert [result.get(wait=0) for result in results[2:]] == [5, 5]
    assert five.get_result(results[3].id).get(wait=0) == 5
    with pytest.raises(TypeError, match="id must be an int, got '7'"):
        five.get_result("7")  # type: ignore[arg-type]
    assert [record.state for record in results[3].watch()] == ["done"]
    jobs.clock.advance(3601)
    app.store.queue("default").sweep_expired()
    with pytest.raises(ValueError, match="no longer kept"):
        results[3].get(wait=0)


def test_following_the_advice_for_an_expired_result_keeps_it(app: rota.App, jobs: Any) -> None:
    def five() -> int:
        return 5

    expired = app.task(five, name="default").enqueue()
    brief = app.task(five, name="shorter", keep_done=timedelta(minutes=1)).enqueue()
    kept = app.task(five, name="longer", keep_done=2 * 86_400).enqueue()
    app.drain()
    jobs.clock.advance(86_400)
    queue = app.store.queue("default")
    queue.sweep_expired()

    with pytest.raises(ValueError, match="keep_done=3600 seconds, so increase keep_done"):
        expired.get(wait=0)
    with pytest.raises(ValueError, match="keep_done=60 seconds"):
        brief.get(wait=0)
    for read in (lambda: queue.result(expired.id), lambda: list(expired.stream())):
        with pytest.raises(ValueError, match="expire after keep_done"):
            read()
    assert kept.get(wait=0) == 5


def test_discarded_results_are_not_validated(app: rota.App, jobs: Any, caplog: Any) -> None:
    @app.task
    def unknown():  # type: ignore[no-untyped-def]
        return object()

    unknown.enqueue()
    assert app.drain() == 1
    assert not caplog.records


def test_waiting_for_an_unfinished_job_times_out(app: rota.App, jobs: Any) -> None:
    @app.task
    def five() -> int:
        return 5

    with pytest.raises(TimeoutError, match="`rota worker`"):
        five.enqueue().get(wait=0.01)
    with pytest.raises(TimeoutError, match="has not finished: "):
        five.using(delay=60).enqueue().get(wait=0)
    waiting = five.enqueue()
    assert waiting.cancel()
    assert not waiting.cancel()
    assert waiting.record() is None


def test_drain_raises_the_retry_that_used_the_last_attempt(app: rota.App) -> None:
    @app.task(max_attempts=2)
    def again() -> None:
        raise rota.Retry(delay=0)

    again.enqueue()
    with pytest.raises(rota.Retry) as caught:
        app.drain()
    assert caught.value.__notes__ == ["job 1 was dead-lettered, because this was its last attempt"]


def test_an_unknown_task_is_released_without_using_an_attempt(
    app: rota.App, jobs: Any, caplog: pytest.LogCaptureFixture
) -> None:
    @app.task
    def known() -> None: ...

    id = app.store.queue("default").enqueue({}, name="renamed")
    with pytest.raises(LookupError, match=r"named 'renamed'.*App\(modules=…\)"):
        app.drain()
    (job,) = jobs.records()
    assert (job.id, job.state, job.attempts, job.releases) == (id, "pending", 0, 1)
    assert "App(modules=" in caplog.text
    explanation = app.store.queue("default").explain(id)
    assert "'renamed'" in (explanation.advice or "")


@pytest.mark.long
def test_a_main_module_imported_twice_is_diagnosed(tmp_path: Path) -> None:
    """`mails` imports the program a second time, under its name."""
    (tmp_path / "shop.py").write_text(
        "import rota\n"
        f"app = rota.App('sqlite:///{tmp_path}/rota.db', modules=['mails'])\n"
        "if __name__ == '__main__':\n"
        "    from mails import send\n"
        "    send.enqueue()\n"
        "    app.task(lambda: None, name='other')\n"
        "    app.drain()\n"
    )
    (tmp_path / "mails.py").write_text("from shop import app\n@app.task\ndef send() -> None: ...\n")
    ended = subprocess.run(
        [sys.executable, "shop.py"], cwd=tmp_path, check=False, timeout=WAIT_TIMEOUT, capture_output=True, text=True
    )
    assert "shop was imported twice" in ended.stderr
    assert "`rota worker shop`" in ended.stderr


def test_a_queue_can_be_emptied_after_its_tasks_have_moved(app: rota.App, jobs: Any) -> None:
    @app.task(queue="new")
    def send(order: int) -> None: ...

    app.store.queue("old").enqueue({"order": 1}, name="send")
    assert app.drain() == 0
    app.queue("old")
    assert app.drain() == 1


def test_jobs_run_in_their_queue_after_one_of_its_tasks_has_moved(app: rota.App) -> None:
    @app.task
    def stay() -> None: ...

    @app.task(queue="new")
    def send(order: int) -> int:
        return order

    id = app.store.queue("default", keep_done=60).enqueue({"order": 1}, name="send")
    assert app.drain() == 1
    assert app.store.queue("default").result(id) == 1


@pytest.mark.parametrize("is_async", [False, True])
def test_pytest_tracebacks_hide_worker_frames(app: rota.App, is_async: bool) -> None:
    @app.task
    def send() -> None:
        raise KeyError

    @app.task
    async def send_async() -> None:
        raise KeyError

    for task in (send, send_async):
        with app.testing():
            task.enqueue()
            with pytest.raises(KeyError) as caught:
                asyncio.run(app.adrain()) if is_async else app.drain()
        shown = [entry.name for entry in caught.traceback.filter(caught) if "asyncio" not in str(entry.path)]
        assert shown == ["test_pytest_tracebacks_hide_worker_frames", task.name]


def test_failures_are_logged_with_a_traceback_and_next_steps(
    app: rota.App, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    @app.task(max_attempts=2, backoff=0)
    def send(card: str) -> None:
        raise ValueError("declined")

    app.queue("default", on_dead="pause")
    with app.testing(f"sqlite:///{tmp_path}/rota.db"):
        id = send.using(group="ada").enqueue("4111-1111").id
        assert app.drain(raises=False) == 2
    failed, dead, paused = [log for log in caplog.records if log.levelno >= logging.WARNING]
    assert [vars(log)["event"] for log in (failed, dead, paused)] == ["job_failed", "job_dead", "group_paused"]
    assert all(f"rota show {id} --url" in log.getMessage() for log in (failed, dead))
    assert [vars(failed)[name] for name in ("job_id", "job_name", "attempts")] == [id, "send", 1]
    assert f"rota redrive default {id} --resume" in paused.getMessage()
    # The traceback begins in the task, and the log omits its arguments.
    assert caplog.text.count("Traceback") == 2
    assert "worker/" not in caplog.text.replace(__file__, "")
    assert "4111" not in caplog.text


def test_timeouts_and_payload_mismatches_are_logged(app: rota.App, caplog: pytest.LogCaptureFixture) -> None:
    @app.task(timeout=0.01)
    async def slow() -> None:
        await asyncio.sleep(60)

    @app.task(max_attempts=1)
    def send(card: int) -> None: ...

    with app.testing() as jobs:
        # The option is stored by another program.
        app.store.configure("default", on_dead="pause")
        app.store.queue("default", max_attempts=1).enqueue({"card": "4111-1111"}, name="send", group="ada")
        assert app.drain(raises=False) == 1
        jobs.clock.advance(86_401)
        slow.using(priority=1).enqueue()
        assert app.drain(raises=False) == 2
    logs = {log.__dict__["event"]: log for log in caplog.records if log.levelno >= logging.WARNING}
    assert list(logs) == ["unreadable_job", "job_failed", "job_dead", "group_paused"]
    assert logs["job_failed"].__dict__["retry_in"] is not None
    assert "error=IncompatiblePayload" in logs["job_dead"].getMessage()
    # The CLI cannot open a memory store.
    assert "see=" not in caplog.text
    assert "4111" not in caplog.text
