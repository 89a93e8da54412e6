"""What senders and plain kombu consumers see, without a worker."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from unittest.mock import Mock

import pytest
from celery import Celery
from kombu import Connection, Exchange, Queue

import rota
import rota.contrib.celery
from rota.model.rules import BINDINGS_QUEUE
from support.proxy import proxy
from support.wait import WAIT_TIMEOUT, until

from .conftest import on

# Interrupts the first send at one in every 40 of the modules that it imports, each time in a new process.
INTERRUPTED_SENDS = """
import itertools, os, sys
from celery import Celery
import celery.app.amqp, celery.backends.base

class Alarm:
    def find_spec(self, name, path=None, target=None):
        if next(imports) == target_import:
            raise KeyboardInterrupt

for target_import in itertools.count(5, 40):
    if os.fork() == 0:
        app = Celery(broker=sys.argv[1], config_source={"broker_transport": "rota.contrib.celery:Transport"})
        imports = itertools.count()
        sys.meta_path.insert(0, Alarm())
        try:
            app.send_task("report")
        except KeyboardInterrupt:
            app.send_task("report")
            os._exit(0)
        os._exit(7)
    if code := os.waitstatus_to_exitcode(os.wait()[1]):
        sys.exit(code != 7 or target_import == 5)
"""


@pytest.fixture
def store(url: str) -> Iterator[rota.Store]:
    with rota.open(url) as store:
        yield store


@on("postgresql", "valkey")
def test_a_send_whose_reply_is_lost_stores_one_job(url: str, store: rota.Store) -> None:
    """Y6."""
    with proxy(url) as relay, Celery(broker=f"rota+{relay.url}", set_as_current=False) as app:
        for countdown in None, 3600:
            for _ in range(2):  # Two messages may share a task ID.
                relay.cut_reply_to = lambda request: b"shop.charge" in request
                app.send_task("shop.charge", task_id="reused", countdown=countdown)
                assert relay.cut_reply_to is None

    assert [job.payload["headers"]["id"] for job in store.queue("celery").jobs()] == ["reused"] * 4


@on("sqlite")
def test_a_task_keeps_its_eta_if_only_the_stores_clock_has_reached_it(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Y1."""
    eta = datetime.now(UTC) - timedelta(minutes=1)
    slow_clock = Mock(wraps=datetime, now=lambda tz: eta - timedelta(hours=1))
    monkeypatch.setattr("rota.contrib.celery.messages.datetime", slow_clock)

    with Celery(broker=f"rota+{url}", set_as_current=False) as app, app.connection() as connection:
        app.send_task("shop.charge", eta=eta)
        message = connection.default_channel.basic_get("celery", no_ack=True)

    assert message.headers["eta"] == eta.isoformat()


@pytest.mark.long
@on("postgresql", "valkey")
def test_an_interrupted_first_send_leaves_the_process_usable(url: str) -> None:
    """Y6."""
    subprocess.run([sys.executable, "-c", INTERRUPTED_SENDS, url], check=True, timeout=WAIT_TIMEOUT)


@on("sqlite")
def test_a_delayed_task_overtakes_its_equals_unless_it_is_a_retry(url: str, store: rota.Store) -> None:
    """Y1."""
    queue = store.queue("celery")
    with Celery(broker=f"rota+{url}", set_as_current=False) as app:
        app.send_task("retry", countdown=3600, retries=1, priority=1)
        app.send_task("delayed", countdown=3600, priority=1)
        app.send_task("backlog", priority=1)
        app.send_task("urgent", priority=0)
    for job in queue.jobs("scheduled"):
        queue.run_now(job.id)

    assert [job.name for job in queue.claim_batch(n=4)] == ["urgent", "delayed", "backlog", "retry"]


@on("sqlite")
def test_a_consumer_without_a_prefetch_count_takes_only_what_it_asks_for(url: str, store: rota.Store) -> None:
    """Y3."""
    with Connection(f"rota+{url}") as one, Connection(f"rota+{url}") as other:
        consumers = [one.SimpleQueue("orders"), other.SimpleQueue("orders")]
        for order in range(20):
            consumers[0].put(order)

        for order in range(20):
            message = consumers[order % 2].get(timeout=WAIT_TIMEOUT)
            message.ack()
            assert (message.payload, store.queue("orders").stats().pending) == (order, 19 - order)


@on("sqlite")
def test_requeues_count_towards_max_attempts_and_an_unreadable_message_is_dead(url: str, store: rota.Store) -> None:
    """Y4."""
    queue = store.queue("orders")
    with Connection(f"rota+{url}", transport_options={"max_attempts": 3}) as connection:
        orders = connection.SimpleQueue("orders")
        orders.put("refused")
        queue.enqueue(queue.peek()[0].payload | {"body": "not base64"}, priority=1)

        for _ in range(3):
            orders.get(timeout=WAIT_TIMEOUT).requeue()

    assert [job.last_error[:29] for job in queue.dead_letters()] == [
        "Celery requeued a message",
        "kombu cannot read the message",
    ]


@on("sqlite")
def test_a_temporary_queue_that_expires_during_its_declaration_stays_temporary(url: str, store: rota.Store) -> None:
    """Y2."""
    with Connection(f"rota+{url}") as connection:
        replies = Queue("replies", Exchange("answers"), "me", auto_delete=True, expires=0.001)(connection)
        replies.exchange.declare()
        replies.queue_declare()
        time.sleep(2.5)  # Stands for a stall. Mailboxes are cleaned up once a second.
        replies.queue_bind()

    assert store.queue(BINDINGS_QUEUE).jobs() == []


@pytest.mark.long
@on("postgresql", "valkey")
def test_large_messages_arrive_over_a_slow_link(url: str, store: rota.Store) -> None:
    """Y3. Each takes longer than a call may be silent, and together they take longer than the lease."""
    payloads = [[number, "x" * 1_000_000] for number in range(6)]
    with Connection(f"rota+{url}") as connection:
        for payload in payloads:
            connection.SimpleQueue("images").put(payload)

    with proxy(url) as relay, Connection(f"rota+{relay.url}", transport_options={"lease": 6}) as connection:
        relay.bytes_per_second = 1_000_000
        images = connection.SimpleQueue("images")
        images.consumer.qos(prefetch_count=6)
        for payload in payloads:
            message = images.get(timeout=WAIT_TIMEOUT)
            assert message.payload == payload
            message.ack()
        until(lambda: not store.queue("images").jobs())


@on("sqlite")
def test_only_the_delivery_whose_callback_raises_counts(url: str, store: rota.Store) -> None:
    """Y4."""
    with Connection(f"rota+{url}") as connection:
        orders = connection.SimpleQueue("orders")
        for divisor in 1, 0, 2:
            orders.put(divisor)
        with connection.Consumer([orders.queue], on_message=lambda message: 1 / message.payload, prefetch_count=3):
            connection.drain_events(timeout=WAIT_TIMEOUT)
            with pytest.raises(ZeroDivisionError):
                connection.drain_events(timeout=WAIT_TIMEOUT)

    until(lambda: [job.attempts for job in store.queue("orders").jobs()] == [0, 1, 0])


@on("sqlite")
def test_a_connection_that_does_not_know_the_exchange_can_unbind(url: str, store: rota.Store) -> None:
    """Y2."""
    tasks = Exchange("tasks", "topic")
    with Connection(f"rota+{url}") as connection:
        for name in "feeds", "imports":
            Queue(name, tasks, "feed.#").declare(channel=connection.default_channel)
        connection.transport.state.clear()  # kombu shares it between the connections of a process.

        connection.default_channel.queue_unbind("feeds", exchange="tasks", routing_key="feed.#")
        connection.Producer().publish("news", exchange="tasks", routing_key="feed.import")

    assert [len(store.queue(name).jobs()) for name in ("feeds", "imports")] == [0, 1]


@pytest.mark.parametrize("requeue", [False, True])
def test_only_a_redriven_task_loses_its_expiry(url: str, store: rota.Store, requeue: bool) -> None:
    """Y4. It becomes a dead letter by a rejection, or by being requeued too often."""
    queue = store.queue("celery")
    with Celery(broker=f"rota+{url}", set_as_current=False) as app:
        app.conf.broker_transport_options = {"max_attempts": 2}
        app.send_task("offer", expires=600)
        with app.connection() as connection, connection.SimpleQueue("celery") as messages:

            def has_expiry(*, requeue: bool) -> bool:
                message = messages.get(timeout=WAIT_TIMEOUT)
                message.reject(requeue=requeue)
                return message.headers["expires"] is not None

            assert [has_expiry(requeue=True), has_expiry(requeue=requeue)] == [True, True]
            queue.redrive([dead.id for dead in until(queue.dead_letters)])
            assert [has_expiry(requeue=True), has_expiry(requeue=False)] == [False, False]
