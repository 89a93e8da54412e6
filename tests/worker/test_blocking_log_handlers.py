"""Log handlers that wait for a mail or web server. Contract: K16, K18."""

from __future__ import annotations

import logging
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from logging.handlers import HTTPHandler, QueueHandler, QueueListener
from pathlib import Path
from queue import Queue

import pytest

import rota
from rota.worker import watchdog
from support.mail import BlockedMailHandler
from support.scripts import write_files
from support.wait import WAIT_TIMEOUT, until
from support.workers import SQLITE, WorkerThread, logged

Attach = Callable[[str, logging.Handler], None]


@pytest.fixture
def app(caplog: pytest.LogCaptureFixture) -> Iterator[rota.App]:
    """An app with one job, which will be dead-lettered."""
    caplog.set_level(logging.INFO, "rota")
    with closing(rota.App("memory://")) as app:
        app.task(name="broken", max_attempts=1)(lambda: 1 / 0).enqueue()
        yield app


@pytest.fixture
def attach() -> Iterator[Attach]:
    """A function that adds a handler to a logger until the test ends."""
    with ExitStack() as stack:

        def attach(name: str, handler: logging.Handler) -> None:
            logging.getLogger(name).addHandler(handler)
            stack.callback(logging.getLogger(name).removeHandler, handler)

        yield attach


@pytest.mark.parametrize("propagates", [True, False])
@pytest.mark.parametrize("level", ["WARNING", "ERROR", "CRITICAL"])
@pytest.mark.parametrize("logger", ["root", "rota", "rota.worker", "shop"])
def test_handler_is_named_if_a_dead_job_reaches_it(
    app: rota.App,
    attach: Attach,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    logger: str,
    level: str,
    propagates: bool,
) -> None:
    handler, sent = HTTPHandler("localhost", "/"), []
    handler.setLevel(level)
    monkeypatch.setattr(handler, "emit", lambda record: sent.append(record.event))
    attach(logger, handler)
    if not propagates:
        monkeypatch.setattr(logging.getLogger("rota"), "propagate", False)
        attach("rota", caplog.handler)

    app.run(burst=True, signals=False)

    reports = [(record.handler, record.levelname) for record in logged(caplog, "blocking_log_handler")]
    report = ("HTTPHandler", "INFO" if level == "WARNING" else "WARNING")
    assert logged(caplog, "job_dead")
    assert reports == ([report] if "job_dead" in sent else [])
    assert "blocking_log_handler" not in sent


def test_mail_handler_behind_a_queue_is_not_named(
    app: rota.App, attach: Attach, caplog: pytest.LogCaptureFixture
) -> None:
    handler, mail = QueueHandler(Queue()), BlockedMailHandler()
    listener = QueueListener(handler.queue, mail, respect_handler_level=True)
    attach("root", handler)
    listener.start()

    app.run(burst=True, signals=False)
    mail.unblock()
    listener.stop()

    assert [record.event for record in mail.records] == ["job_dead"]
    assert not logged(caplog, "blocking_log_handler")


def test_blocked_worker_points_to_its_log_handler(
    app: rota.App, attach: Attach, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    attach("root", mail := BlockedMailHandler())
    worker = WorkerThread(app)
    try:
        until(lambda: mail.records)
        monkeypatch.setattr(watchdog, "SLOW_CALL_THRESHOLD", 0.01)
        until(lambda: logged(caplog, "store_unavailable"))
    finally:
        mail.unblock()
        worker.stop()

    assert [record.handler for record in logged(caplog, "blocking_log_handler")] == ["BlockedMailHandler"]
    assert "slow log handler" in logged(caplog, "store_unavailable")[0].hint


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
def test_djangos_default_logging_gets_no_warning(start_django_worker: Callable[..., subprocess.Popen[str]]) -> None:
    _, log = start_django_worker("django rota_worker --burst").communicate(timeout=WAIT_TIMEOUT)

    assert "job_dead" in log
    assert "blocking_log_handler" not in log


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

    assert "blocking_log_handler handler=AdminEmailHandler" in log
    assert worker.returncode == 1
