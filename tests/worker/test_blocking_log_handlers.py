"""Log handlers that block, as on a full pipe or a silent mail server. Contract: K16, K14."""

from __future__ import annotations

import logging
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker import announcer, watchdog
from support.faults import Faults
from support.scripts import write_files
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, SQLITE, WorkerThread, counts, is_empty


class BlockedLog(logging.Handler):
    """Blocks from the first line about a job until `resumed` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.resumed = threading.Event()
        self.events: list[str] = []

    def emit(self, record: Any) -> None:
        self.events.append(record.event)
        if record.event.startswith("job_"):
            self.resumed.wait()


@pytest.fixture
def log(running: Any, caplog: pytest.LogCaptureFixture) -> Iterator[BlockedLog]:
    caplog.set_level(logging.INFO, "rota")
    logging.getLogger("rota.worker").addHandler(handler := BlockedLog())
    yield handler
    handler.resumed.set()
    logging.getLogger("rota.worker").removeHandler(handler)


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
@pytest.mark.parametrize(("limit", "size"), [(20, 0), (1_000, 500_000)], ids=["many jobs", "large jobs"])
def test_outcomes_are_stored_and_claims_stop_until_the_log_resumes(
    store: rota.Store, running: Any, log: BlockedLog, monkeypatch: pytest.MonkeyPatch, limit: int, size: int
) -> None:
    monkeypatch.setattr(announcer, "MAX_BACKLOG", limit)
    monkeypatch.setattr("rota.worker.policy.MAX_PREFETCH_JOBS", 2)
    monkeypatch.setattr(watchdog, "SLOW_CALL_THRESHOLD", 0.2)
    app, ran = rota.App(store), list[int]()
    send = app.task(lambda text: ran.append(1), name="send")
    app.enqueue_many([send.item("x" * size)] * 60)

    worker = running(app, concurrency=1, burst=True)
    until(lambda: app.health().blocked_by == "a log handler")
    until(lambda: counts(app) == {"acked": len(ran)} and not store.queue().stats().processing)
    assert store.queue().stats().pending == 60 - len(ran) > 0

    log.resumed.set()
    worker.join()
    assert log.events.count("job_succeeded") == len(ran) == 60
    assert log.events[-1] == "worker_stopped"


@MEMORY
def test_outage_and_shutdown_do_not_wait_for_the_log(store: rota.Store, running: Any, log: BlockedLog) -> None:
    faults, app, proceed = Faults(store), rota.App(store), threading.Event()
    work = app.task(lambda is_slow: proceed.wait(FOREVER) if is_slow else None, name="work")
    worker: WorkerThread = running(app)
    work.enqueue(False)
    until(lambda: "job_succeeded" in log.events)

    faults.fail_times("settle", 2, rota.EngineUnavailable("down"))
    work.enqueue(False)
    until(lambda: is_empty(store.queue()))

    work.enqueue(True)
    until(lambda: app.health().queues[0].running)
    app.stop(now=True)
    until(lambda: store.queue().stats().pending == 1)

    proceed.set()
    log.resumed.set()
    worker.join()
    assert {"store_unavailable", "handler_abandoned"} <= {*log.events}


SETTINGS = """
SECRET_KEY = "for tests only"
INSTALLED_APPS = ["rota.contrib.django"]
TASKS = dict(default=dict(BACKEND="rota.contrib.django.RotaBackend", OPTIONS=dict(url={url!r}, modules=["shop"])))
"""
MAIL_ON_THE_ROOT_LOGGER = """
import django

ADMINS = ["ops@example.org" if django.VERSION >= (6,) else ("Ops", "ops@example.org")]
LOGGING = {
    "version": 1,
    "handlers": {
        "console": {"class": "logging.StreamHandler"},
        "mail_admins": {"class": "django.utils.log.AdminEmailHandler", "level": "ERROR"},
    },
    "root": {"handlers": ["console", "mail_admins"]},
}
"""
SHOP = """
from rota.contrib.django import app

app.task(name="broken")(lambda: 1 / 0)
"""


@pytest.fixture
def start_django_worker(
    store: rota.Store, url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[..., subprocess.Popen[str]]]:
    """A function that starts a worker command with more settings, on a job that will be dead-lettered."""
    monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
    store.queue().enqueue({}, name="broken", max_attempts=1)
    with ExitStack() as stack:

        def start(command: str, settings: str = "") -> subprocess.Popen[str]:
            write_files(tmp_path, {"settings.py": SETTINGS.format(url=url) + settings, "shop.py": SHOP})
            arguments = [sys.executable, "-m", *command.split()]
            worker = stack.enter_context(subprocess.Popen(arguments, cwd=tmp_path, stderr=subprocess.PIPE, text=True))
            stack.callback(worker.kill)
            return worker

        yield start


@SQLITE
@pytest.mark.long
@pytest.mark.parametrize("command", ["django rota_worker", "rota worker shop"])
def test_command_exits_although_the_mail_server_never_answers(
    start_django_worker: Callable[..., subprocess.Popen[str]], command: str
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(WAIT_TIMEOUT)
        address = f"EMAIL_HOST, EMAIL_PORT = {server.getsockname()}"
        worker = start_django_worker(f"{command} --grace 0.1", MAIL_ON_THE_ROOT_LOGGER + address)
        with server.accept()[0]:
            worker.terminate()
            _, log = worker.communicate(timeout=WAIT_TIMEOUT)

    assert "job_dead" in log
    assert worker.returncode == 0
