"""The Celery application under test. Run as a script, it sends tasks until it is killed."""

from __future__ import annotations

import itertools
import os
import random
import signal
import threading
import time
from contextlib import suppress
from typing import Any

from celery import Celery, signals
from kombu.exceptions import OperationalError

import rota.contrib.celery  # noqa: F401
from faults.history import BACKLOG, BACKLOG_SIZE, FROM_LOOP, Event, report

LEASE = float(os.environ["FAULTS_LEASE"])

app = Celery("faults", broker=f"rota+{os.environ['ROTA_URL']}")
app.conf.broker_transport_options = {"lease": LEASE}


def record(kind: Any, key: str) -> None:
    report(Event(kind, time.time(), "celery", 0, key))


def work(key: str, seconds: float) -> None:
    record("start", key)
    time.sleep(seconds)
    record("end", key)


TASKS = {name: app.task(name=name, acks_late=name == "late")(work) for name in ("early", "late")}


def send_from_loop(sender: Any, request: Any, **kwargs: Any) -> None:
    """Have the worker's main loop send a task a little later, which may be during an outage."""
    number, *links = request.args[0].split("/")
    if number.isdigit() and links == ["late"]:
        key = f"{FROM_LOOP}-{number}/late"
        record("send", key)
        record("sent", key)
        sender.timer.call_after(2, TASKS["late"].delay, (key, 0))


signals.task_received.connect(send_from_loop)


def send_forever() -> None:
    """Send single tasks and chains. A key such as `7/late/early` names a task and the links before it.

    SIGUSR1 adds a backlog of tasks with Celery's default, early acks.
    """
    rng, wants_backlog = random.Random(0), threading.Event()
    signal.signal(signal.SIGUSR1, lambda *_: wants_backlog.set())
    for number in itertools.count():
        time.sleep(0.5)
        if wants_backlog.is_set():
            wants_backlog.clear()
            for key in (f"{BACKLOG}-{number}-{index}/early" for index in range(BACKLOG_SIZE)):
                send(key, TASKS["early"].si(key, 0.5))
        key, links = str(number), []
        for name in rng.choices(list(TASKS), k=rng.choice([1, 1, 3])):
            key += f"/{name}"
            links.append(TASKS[name].si(key, rng.choices([0, 0.2, 1.5 * LEASE], [20, 19, 1])[0]))
        send(key, links[0] if len(links) == 1 else links[0] | links[1] | links[2])


def send(key: str, signature: Any) -> None:
    record("send", key)
    with suppress(OperationalError):
        signature.delay()
        record("sent", key)


if __name__ == "__main__":
    send_forever()
