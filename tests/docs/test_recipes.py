"""The guides' programs for production, as printed, in processes of their own."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest
from redis import Redis
from runner import read_blocks

import rota
from support import postgres, valkey
from support.machine import die_with_parent
from support.wait import WAIT_TIMEOUT, until

pytestmark = pytest.mark.long

DOCS = Path(__file__).parents[2] / "docs"

# The guides' handler is `print`. This one fails while the file `broken` exists, and blocks while `blocked` does.
RUN_WITH_HANDLER = """
import json, os, runpy, time

def handle(*args):
    is_broken = os.path.exists("broken")
    with open("calls", "a") as calls:
        print(json.dumps([*args[-1], not is_broken]), file=calls)
    if is_broken:
        raise ConnectionError("the warehouse is restarting")
    while os.path.exists("blocked"):
        time.sleep(0.01)

runpy.run_path("consumer.py", {"print": handle}, "__main__")
"""

# This handler takes as many seconds as its payload says, on the store's clock. A slow call also stops the consumer.
RUN_WITH_SLOW_HANDLER = """
import functools, runpy, signal, time
import rota
from rota.testing import ManualClock

clock = ManualClock(time.time())
rota.open = functools.partial(rota.open, clock=clock)

def handle(*args):
    if seconds := args[-1]:
        clock.advance(seconds)
        with rota.open() as store:  # An event's expired lease can be acked until another consumer claims its group.
            store.transport("orders").claim()
        signal.raise_signal(signal.SIGTERM)

runpy.run_path("consumer.py", {"print": handle}, "__main__")
"""

# These two handlers follow the guide's advice on connections. Each inserts a job's rows in one transaction.
DJANGO_HANDLER = """
import os, runpy
from django.conf import settings
from django.db import close_old_connections, connection, transaction
from psycopg.conninfo import conninfo_to_dict

options = conninfo_to_dict(os.environ["ROTA_URL"])
database = {"ENGINE": "django.db.backends.postgresql", "NAME": options.pop("dbname"), "OPTIONS": options}
# With the default CONN_MAX_AGE, each job would get a new connection, and the health check would go untested.
settings.configure(DATABASES={"default": database | {"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}})

def handle(payload):
    close_old_connections()
    with transaction.atomic(), connection.cursor() as cursor:
        for number in payload["rows"]:
            cursor.execute("INSERT INTO receipts VALUES (%s)", [number])
        if payload.get("raises"):
            raise ValueError("the address is invalid")

runpy.run_path("consumer.py", {"print": handle}, "__main__")
"""
SQLALCHEMY_HANDLER = """
import os, runpy
from sqlalchemy import create_engine, orm

class Base(orm.DeclarativeBase): ...

class Receipt(Base):
    __tablename__ = "receipts"
    number: orm.Mapped[int] = orm.mapped_column(primary_key=True)

engine = create_engine(os.environ["ROTA_URL"].replace("postgresql:", "postgresql+psycopg:"))

def handle(payload):
    with orm.Session(engine) as session:
        session.add_all(Receipt(number=number) for number in payload["rows"])
        if payload.get("raises"):
            raise ValueError("the address is invalid")
        session.commit()

runpy.run_path("consumer.py", {"print": handle}, "__main__")
"""


class Undecodable:
    """A codec whose output is not JSON."""

    def encode(self, obj: object) -> str:
        return "<order>"

    def decode(self, text: str) -> str:
        return text


def read_program(page: str, name: str) -> str:
    (text,) = [block.text for block in read_blocks((DOCS / page).read_text(encoding="utf-8")) if block.file == name]
    return text


@contextmanager
def running(arguments: list[str], folder: Path, **environment: str) -> Iterator[subprocess.Popen[bytes]]:
    with open(folder / "log", "w") as log:
        command, variables = [sys.executable, *arguments], os.environ | environment
        process = subprocess.Popen(command, cwd=folder, env=variables, stderr=log, preexec_fn=die_with_parent)
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        print((folder / "log").read_text()[-4000:])


@pytest.fixture(params=["postgresql", "valkey"])
def server_and_url(request: pytest.FixtureRequest) -> Iterator[tuple[Any, str]]:
    """A server that only this test uses, and that loses nothing in a crash."""
    if request.param == "postgresql":
        with closing(postgres.Server(durable=True)) as database:
            yield database, database.dsn()
    else:
        with closing(valkey.Server(durable=True)) as server:
            yield server, server.url()


@pytest.mark.parametrize("page", ["events", "queues"])
def test_a_consumer_survives_a_failing_handler_restarts_and_sigterm(
    server_and_url: tuple[Any, str], page: str, tmp_path: Path
) -> None:
    server, url = server_and_url
    (tmp_path / "consumer.py").write_text(read_program(f"guides/{page}.md", "consumer.py"))
    broken, blocked, calls_file = (tmp_path / name for name in ("broken", "blocked", "calls"))
    calls_file.touch()
    store = rota.open(url, create=True)
    queue = store.queue("orders") if page == "events" else store.queue("emails", ordered=True, max_attempts=5)

    def send(*items: list[Any]) -> None:
        if page == "events":
            store.transport("orders", max_attempts=5).publish_many((item[0], item) for item in items)
        else:
            queue.enqueue_many(rota.JobSpec(item, group=item[0]) for item in items)

    def calls(*, has_succeeded: bool) -> list[list[Any]]:
        lines = map(json.loads, calls_file.read_text().split("\n")[:-1])
        return [line[:2] for line in lines if line[2] == has_succeeded]

    def start_blocked(item: list[Any]) -> None:
        until(lambda: not queue.jobs("pending") and not queue.jobs("processing"))
        blocked.touch()
        send(item)
        until(lambda: item in calls(has_succeeded=True))

    def count_failed_store_calls() -> int:
        return (tmp_path / "log").read_text().count("the store call failed")

    def restart() -> None:
        """Crash the server, unblock the handler, and start the server once the consumer has tried it twice."""
        before, started_at = count_failed_store_calls(), time.monotonic()
        server.crash()
        blocked.unlink(missing_ok=True)
        until(lambda: count_failed_store_calls() >= before + 2)
        server.start()
        assert count_failed_store_calls() - before <= time.monotonic() - started_at + 1
        until(is_up)

    def is_up() -> bool:
        with suppress(rota.EngineUnavailable):
            return queue.stats() is not None
        return False

    items = [[group, number] for number in range(10) for group in "abc"]
    broken.touch()
    send(*items)
    with store, running(["-c", RUN_WITH_HANDLER], tmp_path, ROTA_URL=url) as consumer:
        until(lambda: len(queue.jobs("retrying")) == 3)
        (error,) = {job.last_error for job in queue.jobs() if job.last_error}
        assert error.splitlines()[-1] == "ConnectionError: the warehouse is restarting"
        if page == "queues":
            assert ", in handle\n" in error  # That guide keeps the traceback.
        broken.unlink()

        start_blocked(["a", 10])
        restart()  # This outage meets an ack.
        until(lambda: not queue.jobs("processing"))
        restart()  # This one meets a waiting claim.

        start_blocked(["b", 10])
        consumer.send_signal(signal.SIGTERM)
        send(["b", 11])
        blocked.unlink()
        assert consumer.wait(WAIT_TIMEOUT) == 0

        assert [(job.state, job.payload) for job in queue.jobs()] == [("pending", ["b", 11])]
        assert not queue.dead_letters()
    handled = calls(has_succeeded=True)
    assert sorted(handled, key=lambda item: item[0]) == sorted([*items, ["a", 10], ["b", 10]])
    assert {number for _, number in calls(has_succeeded=False)} == {0}


@pytest.mark.parametrize(
    ("handler", "ends_connections"), [(DJANGO_HANDLER, True), (SQLALCHEMY_HANDLER, False)], ids=["django", "sqlalchemy"]
)
def test_a_consumer_finishes_later_jobs_and_commits_no_rows_of_failed_ones(
    handler: str, ends_connections: bool, postgres_server: postgres.Server, postgres_url: str, tmp_path: Path
) -> None:
    (tmp_path / "consumer.py").write_text(read_program("guides/queues.md", "consumer.py"))
    database = postgres_url.rsplit("/", 1)[1]
    postgres_server.execute("CREATE TABLE receipts (number integer PRIMARY KEY)", database)

    def run_jobs(*payloads: dict[str, Any]) -> list[str]:
        """Return the errors of the jobs that fail. Each has one attempt, so that no retry hides a failure."""
        with rota.open(postgres_url) as store:
            emails = store.queue("emails", max_attempts=1)
            ids = emails.enqueue_many(payloads)
            until(lambda: not (stats := emails.stats()).pending and not stats.processing)
            return [dead.last_error for dead in emails.dead_letters() if dead.id in ids]

    def committed_rows() -> list[int]:
        return sorted(number for (number,) in postgres_server.execute("SELECT number FROM receipts", database))

    with running(["-c", handler], tmp_path, ROTA_URL=postgres_url):
        (error,) = run_jobs({"rows": [-1], "raises": True}, {"rows": [0]})
        assert "the address is invalid" in error
        assert committed_rows() == [0]

        (error,) = run_jobs({"rows": [-2, 0]}, {"rows": [1]})
        assert "IntegrityError" in error

        if ends_connections:
            assert postgres_server.terminate_sessions(database)
        assert run_jobs(*({"rows": [number]} for number in range(2, 22))) == []

    assert committed_rows() == list(range(22))


def test_an_undecodable_event_holds_up_only_its_group(tmp_path: Path) -> None:
    (tmp_path / "consumer.py").write_text(read_program("guides/events.md", "consumer.py"))
    url = f"sqlite:///{tmp_path / 'shop.db'}"
    with rota.open(url) as store:
        held = [store.transport("orders", codec=Undecodable()).publish("a", None)]
        held += store.transport("orders").publish_many([("a", "later"), ("b", "unrelated")])[:1]
        queue = store.queue("orders")

        with running(["consumer.py"], tmp_path, ROTA_URL=url):
            until(lambda: [job.id for job in queue.jobs()] == held and queue.get_job(held[0]).last_error)

        assert "PayloadError" in queue.get_job(held[0]).last_error
        assert (queue.get_job(held[1]).attempts, queue.dead_letters()) == (0, [])


def test_a_consumer_fails_an_undecodable_job(tmp_path: Path) -> None:
    (tmp_path / "consumer.py").write_text(read_program("guides/queues.md", "consumer.py"))
    url = f"sqlite:///{tmp_path / 'shop.db'}"
    with rota.open(url) as store:
        store.queue("emails", codec=Undecodable()).enqueue(None)

        with running(["consumer.py"], tmp_path, ROTA_URL=url) as consumer:
            (dead,) = until(store.queue("emails").dead_letters)
            assert consumer.poll() is None

    assert (dead.attempts, "PayloadError" in dead.last_error) == (1, True)
    assert f" {dead.id} cannot be decoded" in (tmp_path / "log").read_text()


@pytest.mark.parametrize(
    ("page", "warning"), [("events", "event 2 may be redelivered"), ("queues", "job 2 may run again")]
)
def test_a_consumer_warns_if_its_lease_has_expired(page: str, warning: str, tmp_path: Path) -> None:
    (tmp_path / "consumer.py").write_text(read_program(f"guides/{page}.md", "consumer.py"))
    url = f"sqlite:///{tmp_path / 'shop.db'}"
    with rota.open(url) as store:
        for seconds in 0, 3600:
            if page == "events":
                store.transport("orders").publish("a", seconds)
            else:
                store.queue("emails").enqueue(seconds)

    with running(["-c", RUN_WITH_SLOW_HANDLER], tmp_path, ROTA_URL=url) as consumer:
        assert consumer.wait(WAIT_TIMEOUT) == 0

    assert (tmp_path / "log").read_text().splitlines() == [f"WARNING:root:{warning}: its ack was not confirmed"]


def test_an_application_serves_the_metrics_of_its_process_tasks(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    program = read_program("../examples/monitoring/README.md", "receipts.py")
    (tmp_path / "receipts.py").write_text(program.replace("9464", str(port)))
    (tmp_path / "metrics").mkdir()
    url = f"sqlite:///{tmp_path / 'shop.db'}"
    with running(["-c", "import receipts; receipts.send_receipt.enqueue()"], tmp_path, ROTA_URL=url) as producer:
        assert producer.wait(WAIT_TIMEOUT) == 0

    def scrape() -> str:
        with suppress(OSError), urlopen(f"http://127.0.0.1:{port}/metrics", timeout=WAIT_TIMEOUT) as response:
            return str(response.read().decode())
        return ""

    worker = ["-m", "rota", "worker", "receipts"]
    with running(worker, tmp_path, ROTA_URL=url, PROMETHEUS_MULTIPROC_DIR="metrics") as process:
        until(lambda: "shop_receipts_total 1.0" in scrape())
        process.terminate()
        assert process.wait(WAIT_TIMEOUT) == 0


# Runs the guide's forwarder in a Celery worker. Each order meets a different fault the first time that it is forwarded.
FORWARD_WITH_FAULTS = """
import os, signal, types

import jobs, rota, shop

FAULTS = ["outage", "lost reply", "crash before", "crash after"]

def using(**options):
    return types.SimpleNamespace(enqueue=lambda order: enqueue(order, **options))

def enqueue(order, **options):
    fault = None if os.path.exists(f"tried-{order}") else FAULTS[order]
    open(f"tried-{order}", "w").close()
    if fault == "outage":
        raise rota.EngineUnavailable("the store is down")
    if fault != "crash before":
        jobs.charge_order.using(**options).enqueue(order)
        jobs.app.drain()  # The job finishes before its duplicate arrives.
    if fault == "lost reply":
        raise rota.OutcomeUnknown("the connection broke")
    if fault:
        os.kill(os.getpid(), signal.SIGKILL)
    open(f"forwarded-{order}", "w").close()

def record(message, order):
    with open("charged", "a") as file:
        print(order, file=file)

jobs.print = record
shop.charge_order = types.SimpleNamespace(using=using, enqueue=enqueue)
for order in range(len(FAULTS)):
    shop.charge.delay(str(order))
shop.app.worker_main(["worker", "--concurrency", "1", "--without-mingle", "--without-gossip"])
"""


def test_the_celery_forwarder_passes_each_order_on_once_despite_outages_and_crashes(tmp_path: Path) -> None:
    blocks = read_blocks((DOCS / "migrating/celery.md").read_text(encoding="utf-8"))
    # The forwarder is the page's second shop.py.
    for name, text in {block.file: block.text for block in blocks if block.file}.items():
        (tmp_path / name).write_text(text)

    with running(["-c", FORWARD_WITH_FAULTS], tmp_path, C_FORCE_ROOT="1") as worker:
        until(lambda: len(list(tmp_path.glob("forwarded-*"))) == 4)
        worker.terminate()
        worker.wait(WAIT_TIMEOUT)

    assert sorted((tmp_path / "charged").read_text().split()) == ["0", "1", "2", "3"]


REMINDERS = """
import os, celery, rota.contrib.celery

app = celery.Celery("shop", broker=os.environ["BROKER"])

@app.task(bind=True)
def remind(self):
    raise self.retry(countdown=3600)
"""
SEND_REMINDERS = "from shop import remind; remind.delay(); remind.apply_async(countdown=3600, queue='mail')"


def test_switching_celerys_broker_moves_the_tasks_that_empty_queues_hide(tmp_path: Path, redis_url: str) -> None:
    page, url = (DOCS / "integrations/celery.md").read_text(encoding="utf-8"), f"sqlite:///{tmp_path / 'shop.db'}"
    (migrate,) = re.findall(r"gracefully.*Even if the queues looked empty.*?`(celery .*?) redis:", page, re.DOTALL)
    (tmp_path / "shop.py").write_text(REMINDERS)
    with running(["-c", SEND_REMINDERS], tmp_path, BROKER=redis_url) as sender:
        assert sender.wait(WAIT_TIMEOUT) == 0

    command = "-m celery -A shop worker --concurrency 1 --queues celery,mail --without-mingle --without-gossip -l INFO"
    with running(command.split(), tmp_path, BROKER=redis_url) as worker, Redis.from_url(redis_url) as redis:
        until(lambda: (tmp_path / "log").read_text().count("received") == 3)  # Both tasks, and the retry.
        assert not redis.exists("celery", "mail")
        worker.terminate()
        worker.wait(WAIT_TIMEOUT)
    with running(["-m", *migrate.split(), redis_url, f"rota+{url}"], tmp_path, BROKER=f"rota+{url}") as mover:
        assert mover.wait(WAIT_TIMEOUT) == 0

    with rota.open(url) as store:
        assert [len(store.queue(name).jobs()) for name in ("celery", "mail")] == [1, 1]


def test_job_logs_do_not_silence_a_producer(tmp_path: Path) -> None:
    (tmp_path / "tickets.py").write_text(read_program("guides/results.md", "tickets.py"))
    program = """
import logging, flask, tickets

tickets.app.drain()
web = flask.Flask("shop")
web.get("/")(lambda: 1 / 0)
web.test_client().get("/")
logging.getLogger("billing").warning("card declined")
"""
    with running(["-c", program], tmp_path) as producer:
        assert producer.wait(WAIT_TIMEOUT) == 0

    assert "ZeroDivisionError" in (tmp_path / "log").read_text()
    assert "card declined" in (tmp_path / "log").read_text()


@pytest.mark.parametrize("processes", [False, True])
def test_job_logs_reach_the_job_and_the_workers_log_once(processes: bool, tmp_path: Path) -> None:
    program = read_program("guides/results.md", "tickets.py")
    (tmp_path / "tickets.py").write_text(program.replace("@app.task(", f"@app.task(processes={processes}, "))
    url = f"sqlite:///{tmp_path / 'tickets.db'}"
    with rota.open(url) as store:
        job_id = rota.App(store).by_name("escalate", keep_done=3600).enqueue(ticket=7).id
        with running(["-m", "rota", "worker", "tickets", "--burst"], tmp_path) as worker:
            assert worker.wait(WAIT_TIMEOUT) == 0

        (record,) = store.queue().logs(job_id)

    assert record.endswith("escalating ticket 7")
    assert (tmp_path / "log").read_text().count("escalating ticket 7") == 1


def test_a_recurring_sqlite_backup_replaces_the_last_one_only_if_it_succeeds(tmp_path: Path) -> None:
    blocks = read_blocks((DOCS / "operations/backups.md").read_text(encoding="utf-8"))
    (script,) = [block.text for block in blocks if "VACUUM INTO" in block.text]
    if not shutil.which("sqlite3"):
        pytest.skip("needs the sqlite3 shell")

    def back_up() -> int:
        return subprocess.run(["sh", "-c", script], cwd=tmp_path, check=False).returncode

    with rota.open(f"sqlite:///{tmp_path / 'shop.db'}") as store:
        for order in (1, 2):
            store.queue().enqueue(order)
            (tmp_path / "backup.tmp").write_text("left by an interrupted backup")
            assert back_up() == 0
    (tmp_path / "shop.db").unlink()
    assert back_up() != 0
    assert (tmp_path / "backup.db").stat().st_mode & 0o077 == 0

    with rota.open(f"sqlite:///{tmp_path / 'backup.db'}") as store:
        assert sorted(claim.payload for claim in store.queue().claim_batch("worker", 10)) == [1, 2]
