"""Django's error reports: failing receivers, mail outages, and masked arguments. Contract: K5, K15, X4."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

import django
import pytest
from django.db import transaction
from django.test.utils import override_settings
from django.utils.log import AdminEmailHandler
from django.views.decorators.debug import sensitive_variables

import rota
from support.ports import reserve_port
from support.workers import logged

from .project import Project, framework

pytestmark = pytest.mark.parametrize("url", ["sqlite"], indirect=True)


class RaisingEmailHandler(AdminEmailHandler):
    """Raises if a mail cannot be sent, as Django's own handler does with the `MAILERS` setting of Django 6.1."""

    def send_mail(self, *args: Any, **kwargs: Any) -> None:
        raise ConnectionRefusedError


@pytest.fixture
def mail_outage(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Django mails its errors to the admins, through a port that refuses connections."""
    handler, settings = RaisingEmailHandler(), {}
    if django.VERSION >= (6, 1):
        handler = AdminEmailHandler()
        settings = {"MAILERS": {"default": {"OPTIONS": {"host": "127.0.0.1", "port": reserve_port()}}}}
    handler.setLevel(logging.ERROR)
    for name in ("django", "django_tasks"):
        monkeypatch.setattr(logging.getLogger(name), "handlers", [handler])
    with override_settings(ADMINS=["ops@example.org"], **settings):
        yield


def send_metric(**kwargs: Any) -> None:
    raise TimeoutError("the metrics server is down")


class MetricSender:
    def __call__(self, **kwargs: Any) -> None:
        send_metric()


@contextmanager
def broken_receiver(signal: str, receiver: Callable[..., None] = send_metric) -> Iterator[None]:
    getattr(framework.signals, signal).connect(receiver)
    try:
        yield
    finally:
        getattr(framework.signals, signal).disconnect(receiver)


def signal_failures(caplog: pytest.LogCaptureFixture) -> list[tuple[str, int | None, str]]:
    records = logged(caplog, "django_signal_failed")
    return [(record.queue, record.job_id, record.error.partition(":")[0]) for record in records]


@pytest.mark.parametrize("signal", ["task_enqueued", "task_started", "task_finished"])
@pytest.mark.parametrize(
    "receiver", [send_metric, partial(send_metric), MetricSender()], ids=["function", "partial", "object"]
)
def test_a_receivers_error_is_logged(
    site: Project, caplog: pytest.LogCaptureFixture, signal: str, receiver: Callable[..., None]
) -> None:
    with broken_receiver(signal, receiver):
        with transaction.atomic(using=site.alias):
            result = site.jobs.add.enqueue(1, 2)
        site.drain()

    result.refresh()
    assert result.status == "SUCCESSFUL"
    assert caplog.text.count("TimeoutError: the metrics server is down") == 1


@pytest.mark.usefixtures("mail_outage")
@pytest.mark.parametrize("signal", ["task_started", "task_finished"])
@pytest.mark.parametrize(
    ("name", "args", "status", "attempts", "errors"),
    [
        ("add", [1, 2], "SUCCESSFUL", 1, []),
        ("aadd", [1, 2], "SUCCESSFUL", 1, []),
        ("refuse", ["declined"], "FAILED", 3, ["Refused"] * 3),
        ("arefuse", ["declined"], "FAILED", 3, ["Refused"] * 3),
        ("ends", ["fail"], "FAILED", 1, ["Fail"]),
    ],
)
def test_a_mail_outage_does_not_change_an_outcome(
    make: Callable[..., Project],
    caplog: pytest.LogCaptureFixture,
    signal: str,
    name: str,
    args: list[Any],
    status: str,
    attempts: int,
    errors: list[str],
) -> None:
    site = make(max_attempts=3, backoff=0)
    result = getattr(site.jobs, name).enqueue(*args)

    with broken_receiver(signal):
        site.app.run(burst=True, signals=False)

    result.refresh()
    assert (result.status, result.attempts) == (status, attempts)
    assert [error.exception_class.__name__ for error in result.errors] == errors
    assert set(signal_failures(caplog)) == {("default", 1, "ConnectionRefusedError")}


@pytest.mark.usefixtures("mail_outage")
def test_a_mail_outage_loses_no_enqueue_in_a_separate_store(
    make: Callable[..., Project], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    site = make(url=f"sqlite:///{tmp_path}/jobs.db")

    with broken_receiver("task_enqueued"), transaction.atomic(using=site.alias):
        for recipient in "abc":
            site.jobs.mail.enqueue(recipient)

    site.drain()
    assert site.jobs.calls == ["a", "b", "c"]
    assert signal_failures(caplog) == [("mails", None, "ConnectionRefusedError")] * 3


@pytest.fixture
def mails(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[str]]:
    """The HTML mails that Django sends for the `dead_jobs` logger."""
    handler, mails = AdminEmailHandler(include_html=True), []
    monkeypatch.setattr(handler, "send_mail", lambda *args, html_message, **kwargs: mails.append(html_message))
    monkeypatch.setattr(logging.getLogger("dead_jobs"), "handlers", [handler])
    with override_settings(ADMINS=["ops@example.org"]):
        yield mails


@pytest.mark.parametrize("has_cause", [False, True])
def test_a_hooks_mail_masks_sensitive_arguments(site: Project, mails: list[str], has_cause: bool) -> None:
    """If an error has a cause, Django reads its `__traceback__` instead of the traceback in the log record."""

    @site.app.task(max_attempts=2, backoff=0)
    @sensitive_variables("password")
    def log_in(user: str, password: str) -> None:
        raise ConnectionError("the directory is down") from (TimeoutError() if has_cause else None)

    @site.app.on_retry
    @site.app.on_dead
    def alert(job: rota.CurrentJob, error: BaseException) -> None:
        logging.getLogger("dead_jobs").error("Job %s failed", job.id, exc_info=error)

    # The mail quotes the source code around each frame, so these cannot be literals.
    user, password = secrets.token_hex(), secrets.token_hex()
    log_in.enqueue(user, password=password)
    site.app.run(burst=True, signals=False)

    assert [(user in mail, password in mail) for mail in mails] == [(True, False)] * 2


@pytest.mark.parametrize("has_middleware", [False, True], ids=["on the event loop", "in a thread"])
def test_the_workers_frames_reveal_no_item_of_a_microbatch(
    site: Project, mails: list[str], has_middleware: bool
) -> None:
    """A hook sees the worker's frames only in a race with another job, whereas the retry function always does."""

    def alert(attempt: int, error: BaseException) -> float:
        logging.getLogger("dead_jobs").error("A call failed", exc_info=error)
        return 0

    def middleware() -> Iterator[None]:
        yield

    @site.app.microbatch(size=1, max_attempts=2, backoff=alert)
    @sensitive_variables("tokens")
    def revoke(tokens: list[str]) -> None:
        raise ConnectionError("the directory is down")

    if has_middleware:
        site.app.around(middleware)
    token = secrets.token_hex()
    revoke.enqueue(token)
    site.app.run(burst=True, signals=False)

    assert {("microbatch.py" in mail, token in mail) for mail in mails} == {(True, False)}
