"""The guides' recipes, as printed, under redirects, outages, crashes and backlogs."""

from __future__ import annotations

import asyncio
import http.client
import logging
import os
import re
import socket
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from datetime import timedelta
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from types import ModuleType
from typing import Any

import httpx2
import psycopg
import pytest
import requests
import rq
from django.db import transaction
from flask_sqlalchemy import SQLAlchemy
from redis import Redis
from runner import read_blocks
from sqlalchemy import Engine, NullPool, create_engine, make_url, text
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker, create_async_engine
from sqlalchemy.orm import sessionmaker

import rota
from contrib.project import project
from rota.testing import ManualClock
from rota.testing import Testing as Jobs
from rota.worker import policy
from support.mail import BlockedMailHandler
from support.scripts import shell_environment
from support.wait import WAIT_TIMEOUT, until
from support.workers import WorkerThread, counts, logged

DOCS = Path(__file__).parents[2] / "docs"
HOUR, DAY = 3600, 86_400

Load = Callable[..., Any]


def read_block(page: str, marker: str) -> str:
    """Return the first Python block of a page that contains `marker`."""
    blocks = read_blocks((DOCS / page).read_text(encoding="utf-8"))
    return next(block.text for block in blocks if block.kind == "python" and marker in block.text)


def read_inline_code(page: str, pattern: str) -> list[str]:
    """Return the inline code spans of a page that match `pattern`."""
    return re.findall(f"`({pattern})`", (DOCS / page).read_text(encoding="utf-8"))


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Load:
    """A function that runs a page's block in a module, optionally only `until` its demonstration starts."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("no_proxy", "*")
    module = ModuleType("recipe")
    monkeypatch.setitem(sys.modules, "recipe", module)

    def load(page: str, marker: str, *, until: str = r"\Z", **names: Any) -> Any:
        vars(module).update(names, rota=rota)
        exec(re.split(until, read_block(page, marker), flags=re.MULTILINE)[0], vars(module))
        return module

    return load


def run_to_the_end(app: rota.App, jobs: Jobs) -> None:
    """Run every job, skipping over delays and waits."""
    app.drain(raises=False)
    while pending := jobs.records("pending"):
        jobs.clock.advance(max(min(job.run_at for job in pending) - jobs.clock.now(), 0) + 0.001)
        app.drain(raises=False)


def make_environment(variables: dict[str, str]) -> dict[str, str]:
    """Return the environment of a reader's shell, in which only these variables select a store."""
    return shell_environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"} | variables


# Webhooks


class Receiver(BaseHTTPRequestHandler):
    """Answers `/STATUS` or `/STATUS/RETRY_AFTER`. Redirects lead to a page that answers 200."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, _, wait = self.path[1:].partition("/")
        self.send_response(200 if status == "truncated" else int(status))
        self.send_header("Content-Length", "10" if status == "truncated" else "0")
        self.send_header("Location", "/200")
        self.send_header("Retry-After", wait)
        self.end_headers()

    do_GET = do_POST

    def log_message(self, *args: Any) -> None:
        pass


@pytest.fixture(scope="module")
def receiver() -> Iterator[str]:
    with HTTPServer(("127.0.0.1", 0), Receiver) as server:
        thread = threading.Thread(target=server.serve_forever, args=[0.05])
        thread.start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()
        thread.join()


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirected_webhook_is_retried(load: Load, receiver: str, status: int) -> None:
    hooks = load("guides/webhooks.md", "# hooks.py")
    with hooks.app.testing() as jobs:
        hooks.send_webhook.enqueue(f"{receiver}/{status}", 1, "tea")
        hooks.app.drain(raises=False)

        assert [job.last_error for job in jobs.records("pending")] == [f"HTTP {status}"]


@pytest.mark.parametrize("wait", ["0", "1", "soon"])
def test_a_short_retry_after_does_not_use_up_a_webhooks_attempts(load: Load, receiver: str, wait: str) -> None:
    hooks = load("guides/webhooks.md", "# hooks.py")
    with hooks.app.testing() as jobs:
        start = jobs.clock.now()
        result = hooks.send_webhook.enqueue(f"{receiver}/429/{wait}", 1, "tea")
        run_to_the_end(hooks.app, jobs)

        assert result.record().attempts == 20
        assert 5 * HOUR < jobs.clock.now() - start < 11 * HOUR


@pytest.mark.parametrize(("wait", "delay"), [(2 * HOUR, 2 * HOUR), (10**20, DAY)])
def test_a_long_retry_after_delays_a_webhook_by_up_to_a_day(load: Load, receiver: str, wait: int, delay: int) -> None:
    hooks = load("guides/webhooks.md", "# hooks.py")
    with hooks.app.testing() as jobs:
        result = hooks.send_webhook.enqueue(f"{receiver}/429/{wait}", 1, "tea")
        hooks.app.drain(raises=False)

        assert result.record().run_at - jobs.clock.now() == delay


# Retries


def get_with_urllib(url: str) -> None:
    try:
        with urllib.request.urlopen(url, timeout=WAIT_TIMEOUT) as response:
            response.read()
    except urllib.error.HTTPError as error:
        error.close()
        raise


CLIENTS: dict[str, Callable[[str], object]] = {
    "Requests": lambda url: requests.get(url, timeout=WAIT_TIMEOUT).raise_for_status(),
    "HTTPX": lambda url: httpx2.get(url, timeout=WAIT_TIMEOUT, verify=False).raise_for_status(),
    "urllib": get_with_urllib,
}


@pytest.mark.parametrize("client", CLIENTS)
def test_the_retry_filters_cover_the_errors_of_http_clients(load: Load, receiver: str, client: str) -> None:
    page = (DOCS / "guides/retries.md").read_text(encoding="utf-8")
    # Both the client's own row and any example for all clients.
    filters = re.findall(rf"^\| {client} \| `(.*)` \|$", page, re.MULTILINE)
    filters += re.findall(r"^@app\.task\(((?:retry|fail)_on=.*)\)$", page, re.MULTILINE)
    assert len(filters) >= 2

    for option in filters:
        app = rota.App()

        @app.task(**eval(f"dict({option})", {"requests": requests, "httpx": httpx2, "http": http}))
        def fetch(url: str) -> None:
            CLIENTS[client](url)

        with app.testing() as jobs, socket.socket() as refusing:
            refusing.bind(("127.0.0.1", 0))
            for url in (f"http://127.0.0.1:{refusing.getsockname()[1]}", f"{receiver}/503", f"{receiver}/truncated"):
                fetch.enqueue(url)
            app.drain(raises=False)

            assert [job.attempts for job in jobs.records("pending")] == [1, 1, 1], option


def test_the_httpx_filter_retries_requests_that_fail_together(load: Load) -> None:
    (option,) = read_inline_code("guides/retries.md", r"retry_on=httpx\.\w+")
    app = rota.App()

    @app.task(**eval(f"dict({option})", {"httpx": httpx2}))
    async def fetch_all(url: str) -> None:
        async def fetch() -> None:
            with httpx2.Client(timeout=WAIT_TIMEOUT, verify=False) as client:
                # This blocks, so all three fail before the task group can cancel any.
                client.get(url)

        async with asyncio.TaskGroup() as group:
            for _ in range(3):
                group.create_task(fetch())

    with app.testing() as jobs, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        result = fetch_all.enqueue(f"http://127.0.0.1:{refusing.getsockname()[1]}")
        run_to_the_end(app, jobs)
        job = result.record()

    assert (job.state, job.attempts) == ("dead", 3)
    assert all("(3 sub-exceptions)" in failure.error for failure in job.failures)


def test_the_retry_function_does_not_wait_days_after_a_network_error(load: Load) -> None:
    recipe = load("guides/retries.md", "def dunning", until="^@app")

    assert recipe.dunning(1, requests.ConnectionError()) is None


# Migration


def test_a_redelivered_job_is_forwarded_once(load: Load) -> None:
    recipe = load("migrating/other-queues.md", "def forward")
    with recipe.app.testing() as jobs:
        recipe.forward("a", 42)
        assert recipe.app.drain() == 1
        jobs.clock.advance(DAY)

        recipe.forward("a", 42)
        recipe.forward("b", 43)

        assert [job.payload for job in jobs.enqueued()] == [{"order": 43}]


@pytest.mark.long
def test_scheduled_and_deferred_rq_jobs_count_as_left(
    load: Load, redis_url: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("REDIS_URL", redis_url)
    with Redis.from_url(redis_url) as redis:
        queue = rq.Queue("default", connection=redis)
        scheduled = queue.enqueue_in(timedelta(days=1), "shop.send_receipt", 1)
        queue.enqueue("shop.send_receipt", 2, depends_on=scheduled)
        assert queue.is_empty()

    load("migrating/rq.md", "jobs left", os=os, Redis=Redis, Queue=rq.Queue)

    assert capsys.readouterr().out == "2 jobs left\n"


# Ordered workflows


class Account:
    """A balance of 100, and a workflow that checks it, waits and withdraws 80. Only one such withdrawal may pass."""

    def __init__(self) -> None:
        self.app, self.balance, self.is_down = rota.App(), 100, False
        options = ", ".join(read_inline_code("guides/workflow-limits.md", r'on_dead="\w+"(?=`, and redrive)'))
        self.app.queue("accounts", ordered=True, **eval(f"dict({options})"))

        @self.app.task(queue="accounts")
        def withdraw() -> None:
            job = rota.current_job()
            if job.step("check", self.check):
                job.sleep("cooling off", HOUR)
                job.step("debit", self.debit)

        self.withdraw = withdraw.using(group="account-1")

    def check(self) -> bool:
        if self.is_down:
            self.is_down = False
            raise rota.Fail("the bank is down")
        return self.balance >= 80

    def debit(self) -> None:
        self.balance -= 80


def finish_withdrawals(account: Account, jobs: Jobs) -> None:
    for _ in range(3):
        account.app.drain()
        jobs.clock.advance(HOUR)
    assert jobs.records() == []


def test_a_redriven_workflow_does_not_run_during_the_wait_of_the_next_one() -> None:
    account = Account()
    with account.app.testing() as jobs:
        account.is_down = True
        first = account.withdraw.enqueue()
        account.withdraw.enqueue()
        account.app.drain(raises=False)

        jobs.store.queue("accounts").redrive([first.id])
        jobs.store.queue("accounts").resume("account-1")
        finish_withdrawals(account, jobs)

    assert account.balance == 20


def test_a_workflow_that_commits_late_does_not_run_during_the_wait_of_the_next_one(postgres_url: str) -> None:
    account, locks = Account(), read_inline_code("guides/groups.md", "SELECT [^`]+")

    def request(connection: psycopg.Connection[Any]) -> None:
        for lock in locks:
            connection.execute(lock, [1])
        account.withdraw.using(tx=connection).enqueue()

    def request_and_commit() -> None:
        request(fast)
        fast.commit()

    def is_blocked() -> bool:
        return slow.execute("SELECT pg_blocking_pids(%s) != '{}'", [fast_pid]).fetchall() == [(True,)]

    with (
        account.app.testing(postgres_url) as jobs,
        psycopg.connect(postgres_url) as fast,
        ThreadPoolExecutor(1) as pool,
        psycopg.connect(postgres_url) as slow,
    ):
        fast_pid = fast.info.backend_pid
        slow.execute("CREATE TABLE accounts AS SELECT 1 AS id")
        slow.commit()

        request(slow)
        second = pool.submit(request_and_commit)
        until(lambda: second.done() or is_blocked())
        account.app.drain()
        slow.commit()
        second.result(WAIT_TIMEOUT)
        slow.execute("DROP TABLE accounts")
        slow.commit()
        finish_withdrawals(account, jobs)

    assert account.balance == 20


# Testing

SHOP = """
import rota

app = rota.App()

@app.task
def send_welcome() -> None: ...
"""

TESTS_THAT_ENQUEUE_OUTSIDE_THE_FIXTURE = """
import unittest
import pytest
from shop import app, send_welcome

webhooks = app.store.queue("webhooks")

@pytest.fixture(scope="module")
def user():
    send_welcome.enqueue()

def test_order(user, jobs):
    webhooks.enqueue("paid")
    assert jobs.enqueued() == []

class Users(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        send_welcome.enqueue()

    def test_nothing(self): ...
"""


@pytest.mark.long
def test_the_conftest_keeps_wider_fixtures_out_of_the_real_store(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(read_block("guides/testing.md", "# conftest.py"))
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "test_shop.py").write_text(TESTS_THAT_ENQUEUE_OUTSIDE_THE_FIXTURE)
    url = f"sqlite:///{tmp_path}/real.db"
    environment = make_environment({"ROTA_URL": url})

    with rota.open(url) as store:
        subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, env=environment, check=True, timeout=120)

        assert [job for name in store.queues() for job in store.queue(name).jobs()] == []


@pytest.mark.long
@pytest.mark.parametrize("has_own_url", [False, True])
@pytest.mark.parametrize("task_works", [False, True])
def test_the_real_worker_runs_only_the_tests_jobs(tmp_path: Path, has_own_url: bool, task_works: bool) -> None:
    url = f"sqlite:///{tmp_path}/real.db"
    for name in ("shop.py", "conftest.py", "test_worker.py"):
        source = read_block("guides/testing.md", f"# {name}")
        source = source.replace("rota.App()", f"rota.App({url!r})") if has_own_url else source
        (tmp_path / name).write_text(source if task_works else source.replace("yield []", "yield None"))
    environment = make_environment({} if has_own_url else {"ROTA_URL": url})

    with rota.open(url) as store:
        rota.App(store).by_name("send_receipt").enqueue(order=1)
        test = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, env=environment, check=False, timeout=120)

        assert test.returncode == (pytest.ExitCode.OK if task_works else pytest.ExitCode.TESTS_FAILED)
        assert [(job.state, job.attempts) for job in store.queue().jobs()] == [("pending", 0)]


# Switching databases


@pytest.mark.long
@pytest.mark.parametrize("has_own_url", [False, True])
def test_a_copied_job_runs_once_and_from_the_new_store(tmp_path: Path, has_own_url: bool) -> None:
    page = (DOCS / "operations/backups.md").read_text(encoding="utf-8")
    (copy,) = re.findall(r"^\$ (rota copy .*)", page, re.MULTILINE)
    old, new = "sqlite:///rota.db", "sqlite:///new.db"

    def run(command: str, url: str) -> str:
        """Run a command, with the URL in the place that the app gets it from."""
        (tmp_path / "shop.py").write_text(SHOP.replace("App()", f"App({url!r})") if has_own_url else SHOP)
        variables = {"POSTGRES_URL": new, "PYTHONDONTWRITEBYTECODE": "1"} | ({} if has_own_url else {"ROTA_URL": url})
        options = {"cwd": tmp_path, "env": make_environment(variables), "stderr": subprocess.STDOUT, "text": True}
        return str(subprocess.check_output(["sh", "-c", command], timeout=120, **options))

    run("python -c 'import shop; shop.send_welcome.enqueue()'", old)
    run(copy, old)
    log = run("rota worker shop --burst", new)

    assert re.search(r"worker on sqlite:///.*/new\.db", log)
    assert log.count("job_succeeded") == 1
    with rota.open(f"sqlite:///{tmp_path}/rota.db") as source:
        assert [job.attempts for job in source.queue().jobs()] == [0]


# Workflow patterns


def load_pattern(load: Load, *markers: str, **names: Any) -> Any:
    for marker in markers:
        recipe = load("guides/workflow-patterns.md", marker, until=r"^with app\.testing", DAY=DAY, **names)
    return recipe


def test_a_payment_reaches_a_workflow_in_another_queue(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    recipe = load_pattern(load, "def collect(", "def on_payment(", app=rota.App())
    recipe.app.queue("urgent")
    with recipe.app.testing():
        recipe.collect.using(queue="urgent", unique_key="invoice-7").enqueue(7)
        recipe.app.drain()
        recipe.on_payment(7, "payment-1", "urgent")
        recipe.app.drain()

    assert capsys.readouterr().out == "payment-1\n"


def test_a_timer_reaches_a_workflow_in_another_queue(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    recipe = load_pattern(load, "def trial(", app=rota.App())
    recipe.app.queue("urgent")
    with recipe.app.testing() as jobs:
        recipe.set_timer(recipe.trial.using(queue="urgent").enqueue().id, "urgent", days=1)
        jobs.clock.advance(DAY)
        recipe.app.drain()

    assert capsys.readouterr().out == "trial ended\n"


@pytest.mark.parametrize("has_separate_store", [False, True])
def test_a_django_view_refunds_only_a_late_payment(
    load: Load, tmp_path: Path, has_separate_store: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    options = {"url": f"sqlite:///{tmp_path}/jobs.db"} if has_separate_store else {}
    with project(f"sqlite:///{tmp_path}/site.db", **options) as site:
        recipe = load_pattern(load, "def collect(", "def on_payment(", app=site.app)
        recipe.collect.using(unique_key="invoice-7").enqueue(7)
        site.app.drain()
        capsys.readouterr()
        if has_separate_store:
            with pytest.raises(RuntimeError, match="on_commit"), transaction.atomic(using=site.alias):
                recipe.on_payment(7, "payment-0", "default")
        for payment in ("payment-1", "payment-2"):
            with transaction.atomic(using=site.alias):
                transaction.on_commit(partial(recipe.on_payment, 7, payment, "default"), using=site.alias)
        site.app.drain()

    assert capsys.readouterr().out == "refunding payment-2\npayment-1\n"


def test_a_django_task_that_reads_the_current_state_does_not_need_commit_order(tmp_path: Path) -> None:
    with project(f"sqlite:///{tmp_path}/site.db", url=f"sqlite:///{tmp_path}/jobs.db") as site:
        site.app.queue("accounts", ordered=True)
        account, synced = {"version": 0}, []
        sync = site.app.task(lambda version: synced.append((version, account["version"])), name="sync")

        def request(after_commit: Callable[[], object]) -> None:
            with transaction.atomic(using=site.alias):
                account["version"] += 1
                transaction.on_commit(after_commit, using=site.alias)
                sync.using(queue="accounts", group="account-1").enqueue(account["version"])

        request(lambda: request(list))  # The second request runs between the first one's commit and its enqueue.
        site.app.drain()

    assert synced == [(2, 2), (1, 2)]


# Sagas


def load_saga(load: Load, marker: str) -> Any:
    confirmed = rota.Signal("confirmed", bool)
    demonstration = r"^(?:with app\.testing|result =|book_trip\.enqueue)"
    return load("guides/sagas.md", marker, until=demonstration, app=rota.App(), confirmed=confirmed)


@pytest.mark.parametrize("answer", [True, False, None])
@pytest.mark.parametrize(("task", "undone"), [("offer", "withdrawing the offer"), ("book_stay", "undoing room")])
def test_a_saga_compensates_once_unless_it_is_confirmed(
    load: Load, task: str, undone: str, answer: bool | None, capsys: pytest.CaptureFixture[str]
) -> None:
    saga = load_saga(load, f"def {task}(")
    with saga.app.testing() as jobs:
        result = getattr(saga, task).enqueue()
        saga.app.drain()
        if answer is not None:
            result.send(saga.confirmed, answer)
        run_to_the_end(saga.app, jobs)

        assert {job.name for job in jobs.records("dead")} <= (set() if answer else {task})
    assert capsys.readouterr().out.count(undone) == (0 if answer else 1)


def test_the_deadline_reaches_a_saga_in_another_queue(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    saga = load_saga(load, "def offer(")
    saga.app.queue("urgent")
    with saga.app.testing() as jobs:
        saga.offer.using(queue="urgent").enqueue()
        saga.app.drain()
        jobs.clock.advance(900)
        saga.app.drain()

    assert capsys.readouterr().out == "withdrawing the offer\n"


def test_an_offer_that_is_confirmed_in_time_survives_a_backlog(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    saga = load_saga(load, "def offer(")
    with saga.app.testing() as jobs:
        result = saga.offer.enqueue()
        saga.app.drain()
        result.send(saga.confirmed, True)
        jobs.clock.advance(900)
        saga.cancel_offer(result.id, "default")
        run_to_the_end(saga.app, jobs)

    assert capsys.readouterr().out == ""


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_the_flight_is_refunded_if_the_hotel_fails_or_the_trip_is_cancelled(
    load: Load, is_cancelled: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    saga = load_saga(load, "def book_trip(")

    @saga.app.around
    def hotel_is_down() -> Iterator[None]:
        if "hotel" in str(rota.current_job().payload):
            raise ConnectionError("the response was lost")
        yield

    with saga.app.testing() as jobs:
        result = saga.book_trip.enqueue(1)
        saga.app.drain(raises=False)
        if is_cancelled:
            result.cancel()
        run_to_the_end(saga.app, jobs)

    assert capsys.readouterr().out == "refunding flight-1\nrefunding hotel-1\n"


@pytest.mark.parametrize("queue", ["default", "urgent"])
def test_a_saga_compensates_after_a_crash_in_its_last_attempt(
    load: Load, queue: str, capsys: pytest.CaptureFixture[str]
) -> None:
    saga = load("guides/sagas.md", "# stays.py")
    load("guides/sagas.md", "@book_stay.on_dead")
    saga.app.queue(queue)
    with saga.app.testing() as jobs:
        saga.book_stay.using(queue=queue).enqueue()
        saga.app.drain()
        jobs.clock.advance(HOUR)
        while saga.app.store.queue(queue).claim_one("crashes").attempts < 3:
            jobs.clock.advance(HOUR)
        jobs.clock.advance(HOUR)
        saga.app.drain(raises=False)

    assert capsys.readouterr().out.endswith("undoing dinner\nundoing room\n")


@pytest.mark.long
def test_a_saga_is_not_undone_while_its_timed_out_step_is_running(load: Load, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(policy, "MAX_OVERRUN", 0)  # Otherwise, the worker waits a minute for the thread.
    events, has_died, may_book = [], threading.Event(), threading.Event()

    def call_hotel(action: str, name: str) -> None:
        if action == "booking":
            may_book.wait(WAIT_TIMEOUT)
        events.append(f"{action} {name}")

    app = rota.App("memory://", task_defaults={"timeout": 1, "max_attempts": 1})
    with monkeypatch.context() as patch:
        patch.setattr(rota, "App", lambda: app)
        load("guides/sagas.md", "# stays.py", print=call_hotel)
    saga = load("guides/sagas.md", "@book_stay.on_dead")
    saga.book_stay.on_dead(lambda job, error: has_died.set())  # Runs after the guide's hook.
    result = saga.book_stay.enqueue()

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(app.run)
        try:
            assert has_died.wait(WAIT_TIMEOUT)
            until(lambda: events or result.record().state == "dead")
            may_book.set()
            until(lambda: "booking room" in events)
            result.cancel()
            until(lambda: result.record() is None)
        finally:
            may_book.set()
            app.stop()
        worker.result()
    app.close()

    assert events == ["booking room", "undoing room"]


# Batches


def test_a_callback_that_outlives_its_batch_succeeds(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    load("guides/batches.md", "# shop.py")
    shop = load("guides/batches.md", "def report", until="^rows =")
    with shop.app.testing() as jobs:
        shop.app.start_batch([shop.import_row.item("tea")], then=shop.report.using(delay=8 * DAY).item())
        shop.app.drain()
        jobs.clock.advance(8 * DAY)
        jobs.store.queue().sweep_expired()

        assert shop.app.drain() == 1

    assert "no longer stored" in capsys.readouterr().out


# Listings


def test_redriving_completes_a_batch_with_more_than_a_page_of_failures(
    load: Load, capsys: pytest.CaptureFixture[str]
) -> None:
    shop = load("guides/batches.md", "# shop.py")
    with shop.app.testing():
        shop.app.start_batch([shop.import_row.item("juice")] * 150, then=shop.send_summary.item("big.csv"))
        shop.app.drain(raises=False)

        load("guides/batches.md", ".redrive(")

    assert capsys.readouterr().out == "imported big.csv\n"


def test_paging_lists_every_job(load: Load, rota_store: rota.Store, capsys: pytest.CaptureFixture[str]) -> None:
    emails = rota_store.queue("emails")
    emails.enqueue_many(rota.JobSpec(number, delay=60) for number in range(250))
    assert len(emails.jobs("scheduled")) == 100

    load("guides/queues.md", "after=after", emails=emails)

    assert capsys.readouterr().out.split() == [str(number) for number in range(250)]


# SQLAlchemy


def load_models(load: Load) -> Any:
    shop = load("integrations/sqlalchemy.md", "class Order", until=r"^Base\.metadata")
    shop.app.close()
    return shop


@pytest.fixture(params=["sqlite", "postgresql"])
def shop(request: pytest.FixtureRequest, load: Load) -> Iterator[Any]:
    """The SQLAlchemy guide's application, with its session per job."""
    url, driver = "sqlite:///test.db", "sqlite"
    if request.param == "postgresql":
        url, driver = request.getfixturevalue("empty_postgres_url"), "postgresql+psycopg"
    shop, engine = load_models(load), create_engine(make_url(url).set(drivername=driver))
    shop.Base.metadata.create_all(engine)
    load("integrations/sqlalchemy.md", "@app.around", until=r"^@app\.task", engine=engine)
    with shop.app.testing(url) as shop.jobs:
        yield shop
    engine.dispose()


def read_statuses(engine: Engine) -> list[str]:
    with engine.connect() as connection:
        return list(connection.scalars(text("SELECT status FROM orders ORDER BY id")))


def test_a_retried_task_writes_once(shop: Any) -> None:
    successes = []
    shop.app.on_success(lambda *args: successes.append(args))

    @shop.app.task(backoff=0)
    def place_orders() -> str:
        shop.db().add(shop.Order(status="flushed"))
        shop.send_receipt.using(tx=shop.db()).enqueue(1)
        shop.db().flush()
        if rota.current_job().attempts == 1:
            raise ConnectionError("the warehouse is restarting")
        shop.db().add(shop.Order(status="not flushed"))
        return "placed"

    result = place_orders.enqueue()
    shop.app.drain(raises=False)

    assert read_statuses(shop.engine) == ["flushed", "not flushed"]
    assert result.get(wait=0) == "placed"
    assert len(successes) == 2  # The task, and one receipt.


@pytest.mark.parametrize("is_caught", [False, True])
@pytest.mark.parametrize("is_in_step", [False, True])
def test_a_task_that_commits_its_session_fails_without_writing(shop: Any, is_in_step: bool, is_caught: bool) -> None:
    def add_order() -> None:
        shop.db().add(shop.Order())
        shop.db().flush()
        shop.db().commit()

    @shop.app.task
    def place_order() -> None:
        with suppress(Exception) if is_caught else nullcontext():
            rota.current_job().step("add", add_order) if is_in_step else add_order()

    result = place_order.enqueue()
    run_to_the_end(shop.app, shop.jobs)

    assert (read_statuses(shop.engine), result.record().state) == ([], "dead")
    assert is_caught or "use flush()" in result.record().last_error


def test_a_task_that_leaves_the_ack_to_the_middleware_keeps_its_batch_and_its_writes(shop: Any) -> None:
    @shop.app.task(backoff=0)
    def import_orders() -> None:
        shop.app.start_batch([shop.send_receipt.item(1)], then=shop.send_receipt.item(2), tx=shop.db())
        shop.db().add(shop.Order(status="imported"))
        if rota.current_job().attempts == 1:
            raise ConnectionError("the warehouse is restarting")

    import_orders.enqueue()

    assert shop.app.drain(raises=False) == 4  # Two attempts, the member and the callback.
    assert (read_statuses(shop.engine), shop.jobs.records()) == (["imported"], [])


@pytest.mark.parametrize("writes_again", [False, True])
def test_a_task_that_rolls_its_session_back_fails_without_writing(shop: Any, writes_again: bool) -> None:
    @shop.app.task(backoff=0)
    def place_orders() -> None:
        shop.db().add(shop.Order())
        shop.db().flush()
        shop.db().rollback()
        if writes_again:
            shop.db().add(shop.Order())
            shop.db().flush()

    result = place_orders.enqueue()
    shop.app.drain(raises=False)

    assert (read_statuses(shop.engine), result.record().state) == ([], "dead")


def test_the_next_job_is_hidden_until_the_session_is_committed(shop: Any) -> None:
    # Only the guide's task, since the fixture has registered its middleware.
    source = read_block("integrations/sqlalchemy.md", "def ship(")
    exec(source[source.index("@app.task") : source.index("ship.enqueue")], vars(shop))
    ready_before_the_commit = []

    @shop.app.task(max_attempts=1)
    def place_and_ship() -> None:
        shop.db().add(shop.Order(id=1))
        shop.db().flush()
        shop.ship(1)
        ready_before_the_commit.extend(shop.jobs.enqueued())

    place_and_ship.enqueue()
    shop.app.drain_one()

    assert ready_before_the_commit == []
    assert shop.jobs.enqueued() == [shop.send_receipt.item(1)]
    assert read_statuses(shop.engine) == ["shipped"]


@pytest.mark.parametrize("is_atomic", [False, True])
def test_a_step_keeps_its_write_through_a_retry_and_a_wait(shop: Any, is_atomic: bool) -> None:
    (decorator,) = read_inline_code("integrations/sqlalchemy.md", r"@rota\.atomic[^`]+")
    atomic = eval(decorator.removeprefix("@"), {"rota": rota, "sessionmaker": sessionmaker, "engine": shop.engine})
    outages = [ConnectionError("the warehouse is restarting")]

    def add_order(session: Any) -> None:
        session.add(shop.Order(status="placed"))

    def add_in_own_session() -> None:
        with sessionmaker(shop.engine).begin() as session:
            add_order(session)

    @shop.app.task
    def place_order() -> None:
        rota.current_job().step("add", atomic(add_order) if is_atomic else add_in_own_session)
        if outages:
            raise outages.pop()
        rota.current_job().sleep("cooling off", HOUR)

    place_order.enqueue()
    run_to_the_end(shop.app, shop.jobs)

    assert (read_statuses(shop.engine), shop.jobs.records()) == (["placed"], [])


@pytest.mark.parametrize(
    ("until", "statuses"),
    [(r"\Z", ["paid"]), (r"^@app\.around", ["declined", "paid"])],
    ids=["recipe", "without its middleware"],
)
def test_a_scoped_session_drops_the_rows_of_a_job_that_fails_before_its_commit(
    load: Load, until: str, statuses: list[str]
) -> None:
    shop, app = load_models(load), rota.App("memory://")
    shop.Base.metadata.create_all(shop.engine)
    load("integrations/sqlalchemy.md", "scoped_session(", until=until, app=app, Iterator=Iterator)

    @app.task(max_attempts=1)
    def place_order(status: str) -> None:
        shop.db_session.add(shop.Order(status=status))
        shop.db_session.flush()
        if status == "declined":
            raise ConnectionError("the bank is down")
        shop.db_session.commit()

    app.enqueue_many([place_order.item("declined"), place_order.item("paid")])
    app.drain(raises=False)  # Unlike a worker, a drain is sure to run both jobs in the same thread.
    app.close()

    assert read_statuses(shop.engine) == statuses
    shop.engine.dispose()


def read_hook_errors(caplog: pytest.LogCaptureFixture) -> list[type[BaseException]]:
    return [record.exc_info[0] for record in logged(caplog, "hook_failed")]


@pytest.mark.parametrize("outcome", ["on_success", "on_retry", "on_dead"])
def test_a_hook_needs_its_own_session(shop: Any, outcome: str, caplog: pytest.LogCaptureFixture) -> None:
    @shop.app.task(max_attempts=1 if outcome == "on_dead" else 2, backoff=HOUR)
    def charge() -> None:
        if outcome != "on_success":
            raise ConnectionError("the bank is down")

    @getattr(charge, outcome)
    def use_the_jobs_session(*args: object) -> None:
        shop.db().add(shop.Order(status="lost"))

    @getattr(charge, outcome)
    def use_own_session(*args: object) -> None:
        with sessionmaker(shop.engine).begin() as session:
            session.add(shop.Order(status="stored"))

    charge.enqueue()
    shop.app.run(burst=True)

    assert (read_statuses(shop.engine), read_hook_errors(caplog)) == (["stored"], [InvalidRequestError])


def test_an_async_hook_needs_its_own_session(shop: Any, caplog: pytest.LogCaptureFixture) -> None:
    (open_session,) = read_inline_code("integrations/sqlalchemy.md", r"AsyncSession\(engine[^`]+")
    driver = "sqlite+aiosqlite" if shop.engine.name == "sqlite" else "postgresql+psycopg"
    engine = create_async_engine(shop.engine.url.set(drivername=driver), poolclass=NullPool)
    names = {"AsyncSession": AsyncSession, "JobSession": shop.JobSession, "engine": engine}
    app = rota.App(shop.jobs.store)

    @app.around
    async def db() -> AsyncIterator[AsyncSession]:
        async with eval(open_session, names) as session, session.begin():
            yield session
            await rota.current_job().aack(tx=session)

    @app.task(max_attempts=1)
    async def charge() -> None:
        raise ConnectionError("the bank is down")

    @charge.on_dead
    async def use_the_jobs_session(*args: object) -> None:
        db().add(shop.Order(status="lost"))

    @charge.on_dead
    async def use_own_session(*args: object) -> None:
        async with async_sessionmaker(engine).begin() as session:
            session.add(shop.Order(status="stored"))

    charge.enqueue()
    app.run(burst=True)

    assert (read_statuses(shop.engine), read_hook_errors(caplog)) == (["stored"], [InvalidRequestError])


@pytest.mark.parametrize("shop", ["sqlite"], indirect=True)
def test_a_job_takes_no_write_lock_until_it_uses_its_session(shop: Any, load: Load) -> None:
    load("integrations/sqlalchemy.md", "BEGIN IMMEDIATE", until=r"^with Session")

    @shop.app.task(max_attempts=1)
    def place_order() -> None:
        rota.current_job().step("quote", int)
        shop.send_receipt.enqueue(1)
        shop.db().add(shop.Order(status="placed"))
        with shop.db().begin_nested() as savepoint:
            shop.db().add(shop.Order(status="undone"))
            shop.db().flush()
            savepoint.rollback()

    place_order.enqueue()

    assert shop.app.drain() == 2
    assert read_statuses(shop.engine) == ["placed"]


def test_the_session_fixture_shows_committed_jobs(load: Load, tmp_path: Path) -> None:
    shop = load_models(load)
    load("integrations/sqlalchemy.md", "@pytest.fixture")

    with contextmanager(shop.session.__wrapped__)(tmp_path) as session:
        session.add(shop.Order())
        session.flush()  # Takes the write lock, so Rota's tables must exist by now.
        shop.send_receipt.using(tx=session).enqueue(1)
        session.commit()

        assert shop.app.drain() == 1


# Flask


@pytest.fixture
def flask_shop(load: Load, tmp_path: Path) -> Iterator[Any]:
    """The Flask guide's application, with Flask-SQLAlchemy and the SQLAlchemy guide's model."""
    url = f"sqlite:///{tmp_path}/shop.db"
    load_models(load)
    shop = load("integrations/flask.md", "# shop.py")
    shop.web.config["SQLALCHEMY_DATABASE_URI"] = url
    shop.db = SQLAlchemy(shop.web)
    shop.Base.metadata.create_all(shop.engine)
    with shop.tasks.testing(url) as shop.jobs:
        yield shop
    with shop.web.app_context():
        shop.db.engine.dispose()
    shop.engine.dispose()


def test_a_flask_view_must_enqueue_before_it_commits(flask_shop: Any, load: Load) -> None:
    shop = flask_shop
    load("integrations/flask.md", "def place_order")

    with shop.web.app_context():
        shop.place_order(shop.db, shop.Order())
        assert shop.send_receipt.using(tx=shop.db.session).enqueue(2).id

    assert shop.jobs.enqueued() == [shop.send_receipt.item(1)]


@pytest.mark.parametrize(("follows_advice", "statuses"), [(True, ["shipped", "shipped"]), (False, ["new", "shipped"])])
def test_a_parallel_flask_step_needs_its_own_context_to_survive_a_siblings_rollback(
    flask_shop: Any, follows_advice: bool, statuses: list[str]
) -> None:
    shop, session = flask_shop, flask_shop.db.session
    (advice,) = read_inline_code("integrations/flask.md", "with [^`]+:")
    context = advice.removeprefix("with ").removesuffix(":") if follows_advice else "nullcontext()"
    has_changed, has_rolled_back = threading.Event(), threading.Event()

    def ship_first() -> None:
        session.get_one(shop.Order, 1).status = "shipped"
        has_changed.set()
        assert has_rolled_back.wait(WAIT_TIMEOUT)
        session.commit()

    def ship_second() -> None:
        assert has_changed.wait(WAIT_TIMEOUT)
        session.get_one(shop.Order, 2).status = "shipped"
        if not has_rolled_back.is_set():
            session.rollback()
            has_rolled_back.set()
            raise ConnectionError("the warehouse is restarting")
        session.commit()

    def run_step(step: Callable[[], None]) -> None:
        with eval(context, {"web": shop.web, "nullcontext": nullcontext}):
            step()

    @shop.tasks.task(backoff=0)
    def ship_all() -> None:
        rota.current_job().parallel({step.__name__: partial(run_step, step) for step in (ship_first, ship_second)})

    with sessionmaker(shop.engine).begin() as setup:
        setup.add_all([shop.Order(), shop.Order()])
    ship_all.enqueue()
    run_to_the_end(shop.tasks, shop.jobs)

    assert (read_statuses(shop.engine), shop.jobs.records()) == (statuses, [])


def test_alert_recipe_acknowledges_other_jobs_while_the_mail_handler_blocks(
    load: Load, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    shop = load("operations/logging.md", "# shop.py")
    shop.app.bind("memory://")
    mail = BlockedMailHandler()
    monkeypatch.setitem(sys.modules, "shop", shop)
    monkeypatch.setattr(logging.getLogger(), "handlers", [mail])
    # The recipe changes these two, so have them restored afterwards.
    monkeypatch.setattr(logging.getLogger("rota"), "handlers", [])
    monkeypatch.setattr(logging.getLogger("rota"), "propagate", True)
    load("operations/logging.md", "@app.on_dead")

    dead = [shop.send_receipt.enqueue(order).id for order in range(1001, 1031)]
    worker = WorkerThread(shop.app)
    try:
        until(lambda: mail.records)
        shop.app.enqueue_many([shop.send_receipt.item(order) for order in range(200)])
        until(lambda: counts(shop.app).get("acked") == 200)
    finally:
        mail.unblock()
        worker.stop()
        shop.app.close()

    alerts = sorted((record.args[0], record.exc_info[0]) for record in mail.records)
    assert alerts == [(job_id, LookupError) for job_id in dead]
    console = capsys.readouterr().err
    assert (console.count("ERROR job_dead"), console.count("blocking_log_handler")) == (30, 0)


# Cron and events


def test_workers_that_start_together_run_a_start_up_job_once(tmp_path: Path) -> None:
    runs = []

    def start_worker() -> None:
        app = rota.App(store)
        refresh = app.task(name="refresh", queue="reports")(lambda: runs.append("refresh"))
        app.schedule(HOUR, refresh.item())

        @app.resource
        def refresh_at_start_up() -> Iterator[None]:
            refresh.using(unique_key="refresh:start-up", unique_for=60).enqueue()
            yield

        app.drain()

    with rota.open(f"sqlite:///{tmp_path}/jobs.db", clock=(clock := ManualClock())) as store:
        for seconds, expected_runs in [(0, 1), (1, 1), (60, 2)]:
            clock.advance(seconds)
            start_worker()
            assert len(runs) == expected_runs


def test_even_the_first_event_can_have_headers(tmp_path: Path) -> None:
    url, codec = f"sqlite:///{tmp_path}/events.db", rota.TypedCodec(timedelta)
    with rota.open(url) as store:
        store.transport("delays", codec=codec)
        for days in (1, 2):
            store.queue("delays", codec=codec).enqueue(timedelta(days), group="order-21", headers={"source": "shop"})

    with rota.open(url) as store:
        transport = store.transport("delays", codec=codec)
        lease = transport.claim()

        assert (lease.job.payload, lease.job.headers) == (timedelta(1), {"source": "shop"})
        assert transport.claim() is None
