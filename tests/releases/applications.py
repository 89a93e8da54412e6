"""Work that an upgrade finds unfinished: workflows, typed tasks, a stream, `django.tasks` jobs and Celery messages."""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch
from uuid import UUID

from kombu import Connection, Exchange, Queue

import rota
import rota.contrib.celery
from contrib.django.project import override_settings  # That module configures Django.
from rota.contrib.django import application, framework
from rota.tasks.workflows import errors
from rota.testing import ManualClock
from support.studio import Studio

if framework.django.VERSION >= (6,):
    from django.tasks import task as django_task
else:
    from django_tasks import task as django_task

DAY = 86_400
TASKS, DJANGO, CELERY = QUEUES = ("tasks", "default", "celery")

EXPECTED = [
    "day 4: awaiting 3.50",
    "day 4: invoice Decimal('9.90') datetime.date(2027, 2, 1) (b'\\xff', UUID('00000000-0000-0000-0000-000000000001'))",
    "day 4: woken early: True",
    "day 5: page 2",
    "day 6: unread 1.50",
    "day 7: doubling 3",
    "day 7: gathered [2] [4, 6]",
    "day 8: handled declined",
    "day 9: undoing a None",
    "day 10: page 3",
    "day 10: timing out None",
    "day 11: refunding [8]",
    "day 13: undoing b 2.50",
    "day 14: trial ended for ada",
    "'Forty-two' ['Forty', Decimal('2')] ['thinking']",
    "Order(id=1, total=Decimal('0.10'), due=datetime.date(2027, 1, 1)) [] []",
    "Order(id=2, total=Decimal('9.90'), due=datetime.date(2027, 2, 1)) [] []",
    "[1] {'b': 2} 3",
    "[3] {'b': 4} 7",
    "before [[42], {}, {}]",
    "after [[42], {}, {}]",
    "left for Celery: delayed",
]
"""What `resume` returns. Nothing that was done before the upgrade is repeated, and no deadline has moved."""

paid = rota.Signal("paid", Decimal)
_broker_numbers = itertools.count()


@dataclass
class Order:
    id: int
    total: Decimal
    due: date


@django_task
def add(a: int, b: int) -> int:
    return a + b


@contextmanager
def _reproducible() -> Iterator[None]:
    """Replace what differs between runs or machines."""
    describe = errors.describe
    with (
        patch("rota.utils.validation.new_worker_id", return_value="worker"),
        patch.object(errors, "describe", lambda error: describe(error)._replace(frames="  File shop.py\n")),
        patch("rota.contrib.django.backend.get_random_string", return_value="t" * 24),
        patch("rota.contrib.celery.messages.uuid4", side_effect=[UUID(int=1), UUID(int=2)]),
        patch("kombu.transport.virtual.Channel._next_delivery_tag", return_value="tag"),
    ):
        yield


def write_studio(store: rota.Store) -> None:
    """Start the work of `support.studio`, and leave it unfinished."""
    without_frames = patch("rota.utils.tracebacks.format_traceback", lambda error, frames: repr(error))
    with _reproducible(), without_frames, closing(rota.App(store)) as app:
        Studio(app).start()


def write(store: rota.Store) -> None:
    """Start the work, and leave it unfinished."""
    with _reproducible():
        _write_tasks(store)
        with _django(store) as app:
            add.enqueue(1, b=2)
            app.drain()
            add.enqueue(3, b=4)
        with _celery(store) as channel:
            Queue(CELERY, Exchange("feeds", "topic"), "news.#")(channel).declare()
            _publish(channel, "before")
            _publish(channel, "delayed", eta="2100-01-01T00:00:00+00:00")


def _write_tasks(store: rota.Store) -> None:
    with _shop(store, lambda *words: None) as shop:
        shop.trial.enqueue("ada")
        shop.hold.enqueue("awaiting", 0)
        shop.hold.enqueue("timing out", 0)
        shop.hold.enqueue("unread", 6).send(paid, Decimal("1.50"))
        shop.remind.enqueue()
        shop.total.enqueue()
        shop.count.enqueue()
        shop.fall_back.enqueue()
        shop.answer.enqueue()
        shop.invoice.enqueue(Order(1, Decimal("0.10"), date(2027, 1, 1)), None)
        cleaning_up, with_children, requested = shop.book.enqueue("a"), shop.trip.enqueue(), shop.book.enqueue("b")
        shop.app.drain()
        cleaning_up.cancel()
        with_children.cancel()
        shop.app.drain()
        requested.cancel()
        requested.send(paid, Decimal("2.50"))
        shop.invoice.enqueue(Order(2, Decimal("9.90"), date(2027, 2, 1)), (b"\xff", UUID(int=1)))


def resume(store: rota.Store, clock: ManualClock, written_at: float) -> list[str]:
    """Finish the work that `write` has left, and return a log of its effects and results."""
    log: list[str] = []

    def note(*words: object) -> None:
        log.append(" ".join(map(str, [f"day {(clock.now() - written_at) // DAY:.0f}:", *words])))

    with _shop(store, note) as shop:
        queue = store.queue(TASKS)
        jobs = queue.jobs()
        for job in jobs:
            if job.name == "remind" or job.payload.get("name") == "awaiting":
                getattr(shop, job.name).get_result(job.id).send(paid, Decimal("3.50"))
        for _ in range(12):
            shop.app.drain()
            clock.advance(DAY)
        log.sort(key=lambda line: (int(line.split()[1][:-1]), line))
        log += [f"unfinished: {job.name}" for job in queue.jobs() if job.state != "done"]
        for job in jobs:
            if job.name in ("invoice", "answer"):
                result = getattr(shop, job.name).get_result(job.id)
                log.append(f"{result.get(wait=0)!r} {[entry.value for entry in result.stream()]} {queue.logs(job.id)}")
    with _django(store) as app:
        ids = [f"{job.id}-{'t' * 24}" for job in store.queue(DJANGO).jobs()]
        app.drain()
        log += [f"{each.args} {each.kwargs} {each.return_value}" for each in map(add.get_result, ids)]
    with _celery(store) as channel:
        _publish(channel, "after")  # Only the stored binding can route this.
        while message := channel.basic_get(CELERY):
            log.append(f"{message.headers['id']} {message.decode()}")
            message.ack()
    return log + [f"left for Celery: {job.group}" for job in store.queue(CELERY).jobs()]


@contextmanager
def _shop(store: rota.Store, note: Callable[..., None]) -> Iterator[SimpleNamespace]:
    """Yield an app and its tasks, whose effects are calls of `note`."""
    app = rota.App(store, task_defaults={"queue": TASKS, "keep_done": 30 * DAY})
    logger, handler = logging.Logger("shop"), rota.JobLogHandler()
    handler.setFormatter(logging.Formatter())  # Without the time.
    logger.addHandler(handler)

    def do(*words: object) -> None:
        note(*words)

    @app.task
    def trial(name: str) -> None:
        job = rota.current_job()
        job.step("welcome", do, "welcome", name)
        job.sleep("trial", 14 * DAY)
        job.step("end", do, "trial ended for", name)

    @app.task
    def hold(name: str, days: int) -> None:
        job = rota.current_job()
        job.sleep("first", days * DAY)
        job.step("report", do, name, job.receive(paid, timeout=10 * DAY))

    @app.task
    def remind() -> None:
        job = rota.current_job()
        job.step("report", do, "woken early:", job.sleep("grace", 10 * DAY, until=paid))

    @app.task
    def double(number: int) -> int:
        note("doubling", number)
        return 2 * number

    @app.task
    def total() -> None:
        job = rota.current_job()
        finished = job.gather("finished", [double.item(1)])
        waiting = job.gather("waiting", [double.item(2), double.using(delay=7 * DAY).item(3)])
        job.step("report", do, "gathered", finished, waiting)

    def next_page(page: int) -> int | None:
        note("page", page)
        return page + 1 if page < 3 else None

    @app.task
    def count() -> None:
        rota.current_job().loop("pages", next_page, 1, interval=5 * DAY)

    def charge() -> None:
        note("charging")
        raise rota.Fail("declined")

    @app.task
    def fall_back() -> None:
        job = rota.current_job()
        try:
            job.step("charge", charge)
        except rota.StepFailed as failure:
            job.sleep("wait", 8 * DAY)
            job.step("report", do, "handled", failure.message)

    @app.task
    def book(room: str) -> None:
        job = rota.current_job()
        try:
            raise LookupError
        except LookupError:
            job.step("look up", do, "looking up", room)
        try:
            job.step("book", do, "booking", room)
            job.sleep("hold", 30 * DAY, until=paid)
        except rota.Cancelled:
            with job.shield():
                job.sleep("notice", 9 * DAY)
                job.step("undo", do, "undoing", room, job.receive(paid, timeout=0))
            raise

    @app.task
    def trip() -> None:
        job = rota.current_job()
        try:
            job.gather("parts", [double.item(4), double.using(delay=DAY).item(5)])
        except rota.Cancelled as cancelled:
            with job.shield():
                job.sleep("notice", 11 * DAY)
                job.step("undo", do, "refunding", [each for each in cancelled.outcomes if isinstance(each, int)])
            raise

    @app.task
    def invoice(order: Order, extra: Any) -> Order:
        note("invoice", repr(order.total), repr(order.due), extra)
        return order

    @app.task
    def answer() -> str:
        job = rota.current_job()
        job.step("first", job.emit, "Forty")
        job.step("log", logger.warning, "thinking")
        job.sleep("think", 5 * DAY)
        job.step("second", job.emit, Decimal(2))
        return "Forty-two"

    with closing(app):
        yield SimpleNamespace(**locals())


@contextmanager
def _django(store: rota.Store) -> Iterator[rota.App]:
    """Point Django's default backend at a store."""
    options = {"url": "memory://", "keep_done": 30 * DAY}
    with (
        override_settings(TASKS={"default": {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": options}}),
        patch.dict(application._apps, clear=True),
        closing(application.get_app().bind(store)) as app,
    ):
        yield app


@contextmanager
def _celery(store: rota.Store) -> Iterator[Any]:
    """Yield a channel of a new broker, which uses the open store for the sake of its clock."""
    with (
        patch("rota.contrib.celery.broker._open", return_value=store),
        Connection(f"rota+sqlite:///unused-{next(_broker_numbers)}.db") as connection,
    ):
        yield connection.default_channel


def _publish(channel: Any, task_id: str, **headers: str) -> None:
    """Send a task in Celery's protocol 2. Celery itself would add headers that depend on its version and the host."""
    message = {
        "body": "[[42], {}, {}]",
        "content-type": "application/json",
        "content-encoding": "utf-8",
        "headers": {"task": "shop.charge", "id": task_id, **headers},
        "properties": {"correlation_id": task_id, "delivery_mode": 2, "priority": 3, "delivery_info": {}},
    }
    channel.basic_publish(message, "feeds", "news.world")
