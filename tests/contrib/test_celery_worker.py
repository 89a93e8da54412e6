"""Celery's delivery guarantees when Rota's worker or its children are killed or stopped. Contract: K16."""

from __future__ import annotations

import os
import signal
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

import rota
from support.cli import Shell, is_alive
from support.proxy import proxy
from support.scripts import run_python, write_files
from support.wait import WAIT_TIMEOUT, until

pytestmark = pytest.mark.long

APP = """
import os, time
from pathlib import Path
import rota, sentry_sdk
from celery import Celery, chord, signals
from rota.contrib.celery import attach

celery = Celery(backend="file://results")
celery.conf.result_chord_retry_interval = 0.1
app = rota.App()
app.queue("celery", visibility=3)
attach(app, celery)

def note(text):
    with open("notes", "a") as file:
        file.write(text + "\\n")

def block(name):
    note(f"{name} {os.getpid()}")
    while not Path("proceed").exists():
        time.sleep(0.02)

early = celery.task(block, name="early")
late = celery.task(block, name="late", acks_late=True)

@celery.task
def after(name):
    note(f"{name}-after 0")

@signals.celeryd_init.connect
def start_sentry(**kwargs):
    if "SENTRY" in os.environ:
        sentry_sdk.init(
            "http://key@127.0.0.1/1",
            integrations=[sentry_sdk.integrations.celery.CeleryIntegration()],
            auto_enabling_integrations=False,
            send_client_reports=False,
            before_send=lambda event, hint: note(event["exception"]["values"][-1]["type"] + " 0"),
        )
"""
SEND = """
from shop import *
for name, canvas in {
    "task": {task}.si("task"),
    "chain": {task}.si("chain") | after.si("chain"),
    "chord": chord([{task}.si("chord"), after.si("member")], after.si("chord")),
}.items():
    Path(name).write_text(canvas.delay().id)
"""
WAIT = f"""
from shop import *
for name in "task", "chain", "chord":
    result = celery.AsyncResult(Path(name).read_text())
    result.get(timeout={WAIT_TIMEOUT / 2}, interval=0.05, propagate=False)
    print(result.state, "WorkerLostError" in repr(result.result))
"""


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    write_files(tmp_path, {"shop.py": APP, "notes": "", "results/.keep": ""})
    shell = Shell(tmp_path)
    yield shell
    shell.close()


def notes(shell: Shell) -> list[list[str]]:
    return [line.split() for line in (shell.directory / "notes").read_text().splitlines()]


def blocked(shell: Shell) -> list[int]:
    return [int(pid) for _, pid in notes(shell) if pid != "0"]


@pytest.mark.parametrize("victim", ["worker", "child"])
@pytest.mark.parametrize("task", ["early", "late"])
def test_kill_in_a_task_a_chain_and_a_chord(shell: Shell, task: str, victim: str) -> None:
    run_python(shell.directory, "-c", SEND.replace("{task}", task))
    worker = shell.start("worker", "shop", "--quiet", "--concurrency", "3")
    until(lambda: len(blocked(shell)) == 3)
    for pid in [worker.pid] if victim == "worker" else blocked(shell):
        os.kill(pid, signal.SIGKILL)
    until(lambda: not any(map(is_alive, blocked(shell))))
    (shell.directory / "proceed").touch()
    if victim == "worker":
        shell.start("worker", "shop", "--quiet", "--concurrency", "1")

    outcomes = run_python(shell.directory, "-c", WAIT).splitlines()
    runs = Counter(name for name, _ in notes(shell) if name != "member-after")
    if (task, victim) == ("late", "worker"):
        assert outcomes == ["SUCCESS False"] * 3
        assert runs == {"task": 2, "chain": 2, "chord": 2, "chain-after": 1, "chord-after": 1}
    else:
        assert outcomes == ["FAILURE True"] * 3
        assert runs == {"task": 1, "chain": 1, "chord": 1}
        with shell.open() as store:
            until(lambda: [job.name for job in store.queue("celery").jobs("dead")] == [task] * 3)


def test_shutdown_waits_for_a_task_that_cannot_run_again(shell: Shell) -> None:
    run_python(shell.directory, "-c", "from shop import *; early.delay('early')")
    worker = shell.start("worker", "shop", "--quiet", "--grace", "0", "--concurrency", "1")
    until(lambda: blocked(shell))
    worker.terminate()
    with shell.open() as store:
        (job,) = store.queue("celery").jobs()
        # The worker renews the lease well after the grace period.
        until(lambda: store.get_job(job.id).claim_expires_at > job.claim_expires_at + 1.5)
        (shell.directory / "proceed").touch()
        assert worker.wait(WAIT_TIMEOUT) == 0
        assert store.get_job(job.id) is None
    assert "succeeded" not in worker.communicate()[1]


@pytest.mark.parametrize("ends", ["during", "after"])
def test_an_outage_neither_stops_nor_loses_a_task_that_cannot_run_again(
    shell: Shell, valkey_url: str, ends: str
) -> None:
    write_files(shell.directory, {"shop.py": APP.replace('backend="file://results"', "")})  # No result to go by.
    with rota.open(valkey_url) as store:
        with proxy(valkey_url) as link:
            shell.env["ROTA_URL"] = link.url
            send = "from shop import *; early.apply_async(['task'], link_error=after.si('errback'))"
            shell.line(f'python -c "{send}"')
            shell.start("worker", "shop", "--quiet", "--concurrency", "1" if ends == "during" else "2")
            until(lambda: blocked(shell))
        (job,) = store.queue("celery").jobs()
        until(lambda: store.now() > job.claim_expires_at + 1.5)
        if ends == "during":
            (shell.directory / "proceed").touch()
        with proxy(valkey_url, link.port):
            if ends == "after":
                until(lambda: store.get_job(job.id).releases)
                (shell.directory / "proceed").touch()
            until(lambda: (record := store.get_job(job.id)) is None or record.state == "dead")
        assert store.queue("celery").jobs("dead") == []
    assert [name for name, _ in notes(shell)] == ["task"]


def test_sentrys_celery_integration_reports_a_failure_once(shell: Shell) -> None:
    shell.env["SENTRY"] = "1"
    write_files(shell.directory, {"shop.py": "import sentry_sdk.integrations.celery\n" + APP})
    run_python(shell.directory, "-c", "from shop import *; celery.send_task('early')")
    result = shell.run("worker", "shop", "--burst", "--concurrency", "1")
    assert notes(shell) == [["TypeError", "0"]]
    assert result.err.count(" ERROR ") == 1
