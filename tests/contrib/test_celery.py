"""Celery apps on Rota, in this process. `test_celery_worker` and the Celery example cover real workers."""

from __future__ import annotations

import shutil
import time
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from celery import Celery, _state, signals
from celery.app.trace import reset_worker_optimizations
from celery.exceptions import Reject, WorkerLostError
from celery.worker.request import Request
from kombu import Exchange, Queue
from kombu.common import Broadcast

import rota
from rota.contrib.celery import attach
from rota.testing import Testing
from support.cli import Cli
from support.scripts import run_python, write_files

on_servers_too = pytest.mark.parametrize(
    "url", ["sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgresql", "valkey"))], indirect=True
)


@pytest.fixture
def url(request: pytest.FixtureRequest, sqlite_file: Path, new_sqlite_store: Path) -> str:
    if getattr(request, "param", "sqlite") == "sqlite":
        return f"sqlite:///{shutil.copy(new_sqlite_store, sqlite_file)}?durability=normal"
    return str(request.getfixturevalue("valkey_url" if request.param == "valkey" else "warm_postgres_url"))


@pytest.fixture
def app() -> rota.App:
    return rota.App(task_defaults={"timeout": 1, "expires": 1, "fail_on": Exception})


@pytest.fixture
def jobs(app: rota.App, url: str) -> Iterator[Testing]:
    with app.testing(url) as testing:
        yield testing


@pytest.fixture
def celery(app: rota.App, monkeypatch: pytest.MonkeyPatch) -> Iterator[Celery]:
    monkeypatch.setattr(_state, "default_app", None)
    monkeypatch.setenv("CELERY_BROKER_URL", "redis+socket:///nowhere")
    celery = Celery(set_as_current=False, fixups=[])
    attach(app, celery)
    celery.config_from_object({"result_backend": "cache+memory://"})
    yield celery
    reset_worker_optimizations(celery)


@pytest.fixture
def runs() -> list[Any]:
    return []


@pytest.fixture
def note(celery: Celery, runs: list[Any]) -> Any:
    @celery.task(name="note", shared=False, throws=(KeyError,))
    def note(value: Any = None) -> None:
        runs.append(value)
        if value in ("crash", "fail", "expected"):
            raise {"crash": SystemExit, "fail": ValueError, "expected": KeyError}[value]("the real error")

    return note


def settle(app: rota.App, jobs: Testing, seconds: int = 20) -> None:
    for _ in range(seconds):
        app.drain(raises=False)
        jobs.clock.advance(1)


@on_servers_too
def test_celery_and_native_tasks_share_a_worker(app: rota.App, jobs: Testing, note: Any, runs: list[Any]) -> None:
    app.task(lambda: runs.append("native"), name="native").enqueue()
    results = [note.delay("\0 \ud800"), note.delay("expected")]
    app.drain()

    assert sorted(runs) == ["\0 \ud800", "expected", "native"]
    assert [result.state for result in results] == ["SUCCESS", "FAILURE"]
    assert jobs.records() == []


def test_a_failure_is_a_readable_dead_letter_that_can_be_redriven(
    app: rota.App,
    note: Any,
    runs: list[Any],
    sqlite_file: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cli = Cli(f"sqlite:///{sqlite_file}", capsys, monkeypatch)
    app.bind(cli.url)
    result = note.delay("fail")
    for count in 1, 2, 3:
        app.drain(raises=False)
        assert len(runs) == count
        (job,) = app.store.queue("celery").jobs("dead")
        shown = cli.ok("show", str(job.id)).out
        assert all(text in shown for text in ("note", result.id, "('fail',)", "ValueError: the real error"))
        assert "__message__" not in shown
        assert app.store.workflows() == []
        cli.ok("redrive", "celery", str(job.id))
    app.close()


@pytest.mark.parametrize(
    ("options", "count"),
    [({}, 1), ({"acks_late": True}, 1), ({"acks_late": True, "reject_on_worker_lost": True}, 3)],
    ids=str,
)
@on_servers_too
def test_a_task_that_exits_is_lost_until_it_is_redriven(
    app: rota.App, jobs: Testing, note: Any, runs: list[Any], options: dict[str, Any], count: int
) -> None:
    for name, value in options.items():
        setattr(note, name, value)
    result = note.apply_async(["crash"], link_error=note.si("errback"))
    settle(app, jobs)

    assert runs == ["crash"] * count + ["errback"]
    assert isinstance(result.result, WorkerLostError)
    (job,) = jobs.records("dead")
    assert "WorkerLostError" in job.last_error
    jobs.store.queue("celery").redrive([job.id])
    settle(app, jobs)
    assert runs.count("crash") == count + 1
    assert len(jobs.records("dead")) == 1


@pytest.mark.parametrize("acks_late", [False, True])
@on_servers_too
def test_a_job_that_never_started_survives_any_number_of_crashes(
    app: rota.App, jobs: Testing, note: Any, runs: list[Any], acks_late: bool
) -> None:
    note.acks_late = acks_late
    note.delay(1)
    for _ in range(10):
        assert jobs.store.queue("celery").claim_one("prefetching")
        jobs.clock.advance(1000)
    app.drain()
    assert runs == [1]


def test_a_crash_is_reported_even_if_the_task_has_expired(
    app: rota.App, jobs: Testing, note: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    result = note.apply_async(["crash"], expires=3600)
    app.drain_one(raises=False)
    monkeypatch.setattr(Request, "maybe_expire", lambda self: True)
    settle(app, jobs)
    assert isinstance(result.result, WorkerLostError)


@pytest.mark.parametrize("error", [rota.EngineUnavailable, rota.OutcomeUnknown])
def test_a_retry_survives_an_outage_exactly_once(
    app: rota.App, jobs: Testing, celery: Celery, runs: list[Any], error: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    enqueue_many = rota.Queue.enqueue_many

    def fail_once(*args: Any) -> None:
        monkeypatch.setattr(rota.Queue, "enqueue_many", enqueue_many)
        if error is rota.OutcomeUnknown:
            enqueue_many(*args)
        raise error("connection lost")

    @celery.task(bind=True, shared=False)
    def stumble(self: Any) -> None:
        runs.append(self.request.retries)
        if not self.request.retries:
            monkeypatch.setattr(rota.Queue, "enqueue_many", fail_once)
            raise self.retry(countdown=0)

    result = stumble.delay()
    app.drain()
    assert (runs, result.state) == ([0, 1], "SUCCESS")


def test_a_task_can_requeue_itself(app: rota.App, jobs: Testing, celery: Celery, runs: list[Any]) -> None:
    @celery.task(bind=True, acks_late=True, shared=False)
    def insist(self: Any) -> None:
        runs.append(self.request.delivery_info["redelivered"])
        if len(runs) < 6:
            raise Reject(requeue=True)

    insist.delay()
    app.drain()
    assert runs == [False] + [True] * 5


@on_servers_too
def test_rate_limit_spaces_one_task_even_after_an_outage(app: rota.App, jobs: Testing, celery: Celery) -> None:
    starts: dict[str, list[float]] = {"limited": [], "free": []}

    def start(name: str) -> None:
        starts[name].append(jobs.store.now())

    for name, limit in ("limited", "12/m"), ("free", None):
        task = celery.task(start, name=name, rate_limit=limit, shared=False)
        for _ in range(6):
            task.delay(name)
    settle(app, jobs, 12)
    assert (len(starts["limited"]), len(set(starts["free"]))) == (3, 1)
    jobs.clock.advance(1000)
    settle(app, jobs, 12)

    assert len(starts["limited"]) == 6
    assert all(later - earlier > 4.9 for earlier, later in zip(starts["limited"], starts["limited"][1:], strict=False))


@on_servers_too
def test_revocation_outlasts_a_long_delay(app: rota.App, jobs: Testing, note: Any, runs: list[Any]) -> None:
    revoked, _ = [note.apply_async([value], countdown=timedelta(weeks=3).total_seconds()) for value in (1, 2)]
    revoked.revoke()
    assert (app.drain(), revoked.state) == (0, "REVOKED")
    jobs.clock.set(time.time() + timedelta(weeks=3).total_seconds() + 1)
    app.drain()
    assert runs == [2]


@pytest.mark.parametrize(("broker", "order"), [("redis://", [0, 9]), ("amqp://", [9, 0])])
def test_priorities_keep_the_brokers_order(
    app: rota.App,
    jobs: Testing,
    note: Any,
    runs: list[Any],
    broker: str,
    order: list[int],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("CELERY_BROKER_URL", broker)
    for priority in reversed(order):
        note.apply_async([priority], priority=priority)
    app.drain()
    assert runs == order


def test_exchanges_route_to_queues(app: rota.App, jobs: Testing, celery: Celery, note: Any, runs: list[Any]) -> None:
    topic = Exchange("feeds", "topic")
    celery.conf.task_queues = [Queue("all", topic, "feed.#"), Queue("news", topic, "feed.news")]
    note.apply_async(queue="news")
    assert sorted(job.queue for job in jobs.records()) == ["all", "news"]
    with pytest.raises(ValueError, match="no queue is bound"):
        note.apply_async(queue="news", routing_key="other")
    assert app.drain() == 2


def test_forbidden_content_fails_its_caller(app: rota.App, jobs: Testing, note: Any, runs: list[Any]) -> None:
    result = note.apply_async(serializer="pickle")
    app.drain(raises=False)
    assert (runs, result.state, len(jobs.records("dead"))) == ([], "FAILURE", 1)


def test_worker_signals(app: rota.App, jobs: Testing, celery: Celery, runs: list[Any]) -> None:
    celery.conf.worker_pool = "threads"
    names = ["celeryd_init", "worker_init", "after_setup_logger", "worker_process_init", "worker_ready"]
    names += ["worker_process_shutdown", "worker_shutdown"]

    def receive(signal: Any, **kwargs: Any) -> None:
        runs.append(signal.name)

    for name in names:
        getattr(signals, name).connect(receive)
    app.run(burst=True, signals=False)
    assert runs == names


@pytest.mark.parametrize(
    ("setting", "value", "alternative"),
    [
        ("result_backend", "rpc://", "database or Redis"),
        ("task_protocol", 1, "remove it"),
        ("worker_pool", "gevent", "prefork or threads"),
        ("task_queues", [Broadcast("all")], "notify"),
    ],
)
def test_unsupported_settings_are_refused(
    app: rota.App, jobs: Testing, celery: Celery, setting: str, value: Any, alternative: str
) -> None:
    celery.conf[setting] = value
    for _ in range(2):
        with pytest.raises(ValueError, match=alternative):
            app.run(burst=True, signals=False)


def test_bad_calls_name_the_fix(app: rota.App, jobs: Testing, celery: Celery) -> None:
    with pytest.raises(ValueError, match="already attached"):
        attach(app, celery)
    with pytest.raises(ValueError, match=r"rota\.contrib\.django\.app"):
        attach(app, Celery(set_as_current=False), atomic=True)
    with pytest.raises(NotImplementedError, match="rota workers"):
        celery.control.inspect().active()


def test_celerys_own_worker_names_its_replacement(tmp_path: Path) -> None:
    shop = "import celery, rota.contrib.celery as contrib, rota\napp = celery.Celery()\ncontrib.attach(rota.App(), app)"
    write_files(tmp_path, {"shop.py": shop})

    with pytest.raises(AssertionError, match=r"NotImplementedError: .* run `rota worker` instead"):
        run_python(tmp_path, "-m", "celery", "-A", "shop", "worker")


DJANGO_SCRIPT = """
import sys, django, rota
from django.conf import settings
from django.db import transaction
from celery import Celery

celery = Celery()
options = {"celery": {"app": "__main__.celery", "atomic": sys.argv[1] == "atomic"}}
if sys.argv[1] == "separate":
    options = {"celery": "__main__:celery", "url": "sqlite:///rota.db"}
settings.configure(
    INSTALLED_APPS=["rota.contrib.django"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}},
    TASKS={"default": {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": options}},
)
django.setup()
from rota.contrib.django import app
app.store
try:
    for name in "kept", "undone":
        with transaction.atomic():
            celery.send_task(name)
            celery.control.revoke(name)
            transaction.set_rollback(name == "undone")
    print([job.name for job in app.store.queue("celery").jobs()])
except Exception as error:
    print(error)
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("mode", "output"), [("atomic", "['kept']"), ("separate", "['kept', 'undone']"), ("shared", '"atomic": True')]
)
def test_joining_djangos_transaction_is_an_option(tmp_path: Path, mode: str, output: str) -> None:
    write_files(tmp_path, {"site_script.py": DJANGO_SCRIPT})
    assert output in run_python(tmp_path, "site_script.py", mode)
