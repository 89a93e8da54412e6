"""The Celery application under test. The environment has its settings, and its tasks record what they do in a file."""

from __future__ import annotations

import asyncio
import ctypes
import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from celery import Celery, bootsteps, signals
from celery.backends.base import DisabledBackend
from celery.exceptions import Reject
from celery.worker.control import Panel
from kombu import Exchange, Queue
from kombu.common import Broadcast

SETTINGS = json.loads(os.environ["SHOP_SETTINGS"])
FOLDER = Path(os.environ["SHOP_FOLDER"])

if "broker_transport" not in SETTINGS and "CELERY_LOADER" not in os.environ:
    import rota.contrib.celery  # noqa: F401

app = Celery("shop")
app.conf.task_queues = [Queue("celery"), Broadcast("everyone")]
if os.environ.get("SHOP_ROUTES"):  # Senders do not know these queues.
    app.conf.task_queues += [
        Queue("news", Exchange("feeds", "topic"), "news.#"),
        Queue("sports", Exchange("feeds", "topic"), "*.sports"),
        Queue("videos", Exchange("media", "direct"), "video"),
        Queue("transient", Exchange("transient", delivery_mode=1), "transient", durable=False, auto_delete=True),
        Broadcast("unlisted"),
    ]
app.conf.update(accept_content=["json", "pickle"], worker_direct=True, broker_connection_retry_on_startup=True)
app.conf.update(SETTINGS)

if seconds := os.environ.get("SHOP_PREFETCH_STEP"):
    from rota.contrib.celery import prefetch

    prefetch.STEP_SECONDS = float(seconds)

if os.environ.get("SHOP_OWN_COMMAND"):
    Panel.register(name="add_consumer")(lambda panel, **arguments: {"ok": "ignored"})


def record(event: str, key: object) -> None:
    with open(FOLDER / "events", "a") as file:
        file.write(json.dumps([event, key]) + "\n")


def recorded(event: str) -> list[Any]:
    lines = (FOLDER / "events").read_text().split("\n")[:-1]  # The last may be half written.
    return [json.loads(line)[1] for line in lines if line.startswith(f'["{event}"')]


class Liveness(bootsteps.StartStopStep):
    requires = ("celery.worker.components:Timer",)

    def start(self, worker: Any) -> None:
        worker.timer.call_repeatedly(0.5, (FOLDER / "alive").touch)


app.steps["worker"].add(Liveness)


@signals.celeryd_after_setup.connect
def set_up(**kwargs: Any) -> None:
    os.environ["SHOP_IS_SET_UP"] = "1"  # Unlike a global, this also reaches a child that is spawned, as on macOS.


@signals.worker_ready.connect
def record_ready(**kwargs: Any) -> None:
    record("ready", os.getpid())


@signals.task_received.connect
def record_received(request: Any, **kwargs: Any) -> None:
    record("received", str(request.args[0])[:40] if request.args else None)
    record(request.hostname, request.id)


@app.task(name="echo")
def echo(value: Any) -> Any:
    return value


@app.task(name="total")
def total(values: list[int]) -> int:
    return sum(values)


@app.task(name="describe", bind=True)
def describe(self: Any) -> dict[str, Any]:
    return {"node": self.request.hostname, "process": os.getpid(), "is_set_up": "SHOP_IS_SET_UP" in os.environ}


def wait_for(gate: str | None) -> None:
    while gate and not (FOLDER / gate).exists():
        time.sleep(0.05)


def run(key: str, gate: str | None = None, seconds: float = 0) -> str:
    """Record a run, which lasts for some seconds and until the gate's file exists."""
    record("start", key)
    time.sleep(seconds)
    wait_for(gate)
    record("end", key)
    return key


early = app.task(name="early")(run)
late = app.task(name="late", acks_late=True)(run)
limited = app.task(name="limited", rate_limit="20/s")(run)


def block(key: str, seconds: float, gate: str | None = None) -> None:
    """Spend time in C, as psycopg2 does. That blocks gevent's loop."""
    record("start", key)
    wait_for(gate)
    ctypes.CDLL(None).usleep(round(seconds * 1e6))
    record("end", key)


block_early = app.task(name="block_early", ignore_result=True)(block)
block_late = app.task(name="block_late", ignore_result=True, acks_late=True)(block)


class BrokenBackend(DisabledBackend):
    def store_result(self, task_id: str, result: Any, state: str, *args: Any, **kwargs: Any) -> None:
        if state == "RETRY":
            raise OSError("the result backend is down")


def retry_once(self: Any, key: str) -> int:
    record("start", key)
    if not self.request.retries:
        raise self.retry(countdown=0.1)
    return int(self.request.retries)


flaky = app.task(name="flaky", bind=True)(retry_once)
flaky_without_backend = app.task(name="flaky_without_backend", bind=True, backend=BrokenBackend(app))(retry_once)


@app.task(name="requeue", acks_late=True, bind=True)
def requeue(self: Any, key: str, times: int) -> bool:
    record("start", key)
    if recorded("start").count(key) <= times:
        raise Reject(requeue=True)
    return bool(self.request.delivery_info["redelivered"])


@app.task(name="fragile", acks_late=True, acks_on_failure_or_timeout=False)
def fragile(key: str) -> None:
    if not (FOLDER / "fixed").exists():
        raise ValueError(key)
    run(key)


@app.task(name="poison", acks_late=True)
def poison(key: str) -> None:
    record("start", key)
    os.killpg(0, signal.SIGKILL)


@app.task(name="crash", acks_late=True, reject_on_worker_lost=True)
def crash(key: str, how: str) -> None:
    record("start", key)
    if how == "child":
        os.kill(os.getpid(), signal.SIGKILL)
    raise MemoryError  # Celery's worker exits.


@app.task(name="forward")
def forward(key: str, gate: str) -> None:
    run(key, gate)
    try:
        early.delay(f"{key} forwarded")
    except Exception as error:
        record("error", f"{key}: {type(error).__name__}")


@app.task(name="delegate")
def delegate(key: str, gate: str, how: str) -> None:
    if how == "apply":
        forward.apply([key, gate])
    else:
        asyncio.run(asyncio.to_thread(forward.run, key, gate))


@app.task(name="postpone", bind=True)
def postpone(self: Any, key: str, gate: str) -> None:
    run(key, gate)
    raise self.retry(countdown=86_400)


@app.task(name="endless")
def endless() -> None:
    endless.delay()
    time.sleep(0.2)


@app.task(name="ask")
def ask(value: Any) -> Any:
    result = echo.delay(value)
    while value not in recorded("received"):
        time.sleep(0.02)
    return result.get(disable_sync_subtasks=False)


@app.task(name="request")
def request(key: str, countdown: float) -> str:
    return str(early.apply_async([key], countdown=countdown).id)


@app.task(name="collect")
def collect(task_id: str) -> Any:
    # In a spawned child, this module's `app` is a second instance, with a reply queue of its own.
    return early.AsyncResult(task_id).get(timeout=10, disable_sync_subtasks=False)


@app.task(name="retry_in_transaction", bind=True)
def retry_in_transaction(self: Any, key: str) -> None:
    from django.db import transaction

    with transaction.atomic():
        retry_once(self, key)


if database := os.environ.get("SHOP_DATABASE"):
    import django
    from django.conf import settings

    settings.configure(DATABASES={"default": json.loads(database)}, INSTALLED_APPS=["rota.contrib.django"])
    django.setup()
