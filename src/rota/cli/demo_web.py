"""``rota demo --web``: the web page of a shop that is at work."""

from __future__ import annotations

import random
import shutil
import socket
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from importlib import import_module
from pathlib import Path
from typing import Any

import rota
from rota.cli.demo import Programs
from rota.cli.exits import OK, USAGE, CommandError
from rota.cli.session import Session
from rota.core.models import NewMetric, WorkerReport
from rota.testing import ManualClock

_WORKERS = ("blue-1", "blue-2")
_MINUTES = 60
_OUTAGE = range(26, 50)
"""The minutes in which the mail server did not answer."""


def show_shop(session: Session) -> int:
    """Let the shop work, and serve its web page until Ctrl-C."""
    try:
        import rota.web  # noqa: F401
    except ImportError as error:
        raise CommandError(USAGE, str(error)) from None
    session.open(create=True)
    folder = Path(tempfile.mkdtemp(prefix="rota-shop-"))
    # The errors of jobs name this file, so it is one that the user can change.
    shutil.copyfile(Path(__file__).with_name("demo_shop.py"), folder / "shop.py")
    sys.path.insert(0, str(folder))
    print("A small shop works through an hour of jobs first. This takes a few seconds.", flush=True)
    make_past(session.url, import_module("shop"))
    with Programs(session.url, folder=str(folder)) as programs:
        for worker in _WORKERS:
            programs.start(worker, "run", "shop", "--worker", worker, log=f"{folder}/{worker}.log")
        print(f"{len(_WORKERS)} workers run {folder}/shop.py, and log into the same folder. Ctrl-C ends them.")
        print("Open the web page:", flush=True)
        programs.start("the web page", "web", "--port", str(_find_port()))
        while not programs.stopped_by:
            time.sleep(0.1)
            programs.check()
    return OK


def make_past(url: str, shop: Any) -> None:
    """Let an hour pass in a moment. All calls are those of a real hour, only the clock is not."""
    clock, number = ManualClock(time.time() - 60 * _MINUTES), random.Random(16).randint
    charge, send_receipt, resize = shop.charge, shop.send_receipt, shop.resize
    with rota.open(url, clock=clock) as store:
        shop.app.bind(store)
        store.configure("orders", ordered=True, on_dead="pause")
        for minute in range(_MINUTES):
            shop.mail_server_works = minute not in _OUTAGE
            customers = [number(1, 40) if minute > 45 else number(1, 30) for _ in range(number(30, 50))]
            orders = [charge.using(group=f"customer-{one}").item(number(1, 99_999), one) for one in customers]
            receipts = [send_receipt.item(number(1, 99_999)) for _ in range(number(60, 100))]
            images = [resize.item(number(1, 999)) for _ in range(number(20, 40))]
            shop.app.enqueue_many([*orders, *receipts, *images])
            if minute > 12:
                store.queue("reports").enqueue_many([rota.JobSpec({"month": 11}, name="report")] * number(5, 10))
            tallies = [
                _work(store, "orders", 100, shop.check_card),
                _work(store, "mails", 100, shop.deliver),
                _work(store, "images", number(15, 30), lambda image: None),
            ]
            queues = [tally.queue for tally in tallies]
            store.session.engine.monitoring.report(WorkerReport("blue-0", None, queues, tallies))
            clock.advance(60)
        shop.app.bind(None)


def _work(store: rota.Store, queue: str, most: int, call: Callable[..., object]) -> NewMetric:
    """Work on the jobs of a queue, and return what became of them."""
    failed = done = 0
    name = None
    while done + failed < most and (jobs := store.queue(queue).claim_batch("blue-0", most - done - failed)):
        name = jobs[0].name
        with store.transaction() as tx:
            for job in jobs:
                try:
                    call(**job.payload)
                except Exception as error:
                    # The first frame is this one.
                    trace = traceback.format_exception(
                        error.with_traceback(error.__traceback__ and error.__traceback__.tb_next)
                    )
                    failed += job.fail("".join(trace), tx=tx)
                else:
                    done += job.ack(tx=tx)
    return NewMetric(queue, name, done, failed, 0, 150_000 * (done + failed))


def _find_port() -> int:
    """Return the usual port of the web page, or another one if it is taken."""
    for port in (8_300, 0):
        try:
            with socket.create_server(("127.0.0.1", port)) as server:
                return int(server.getsockname()[1])
        except OSError:
            pass
    return 8_300
