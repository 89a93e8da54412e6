"""What works with Celery on Redis works on Rota. Each test runs on Celery's own Redis transport too, as the oracle."""

from __future__ import annotations

import time
from collections import Counter
from typing import Any

import celery
import pytest

import rota
from support.proxy import Proxy, proxy
from support.wait import WAIT_TIMEOUT, until

from .conftest import Deploy, on

EXPECTED: dict[str, Any] = {
    "canvas": [1, 45, ["a", "b"]],
    "retries": [1, True, 6],
    "delays": ["delayed", True, False],
    "payloads": [True, "pickled", "old"],
    "inspection": {
        "active": True,
        "ping": {"ok": "pong"},
        "absent": [],
        "queues": True,
        "registered": True,
        "stats": 1,
        "conf": True,
    },
    "revocation": ["REVOKED", False],
    "events": ["task-received", "task-sent", "task-started", "task-succeeded"],
    "routing": {"news.sports": 2, "news.world": 1, "video": 1, "transient": 1, "direct": 1},
    "lengths": [7, 7, 0],
    "priorities": ["priority 0", "priority 0", "priority 3", "priority 6", "priority 9"],
    "rate_limits": 12,
    "extensions": True,
    "commands_during_a_backlog": {"ok": "pong"},
}


@pytest.mark.parametrize(
    ("url", "pool"),
    [
        ("sqlite", "prefork"),
        pytest.param("redis", "prefork", marks=pytest.mark.long),
        *(pytest.param("sqlite", pool, marks=pytest.mark.long) for pool in ("threads", "solo")),
        # Only gevent changes how a driver works.
        *(pytest.param(url, "gevent", marks=pytest.mark.long) for url in ("sqlite", "postgresql", "valkey")),
    ],
    indirect=["url"],
)
def test_celery_works_with_every_pool(deploy: Deploy, pool: str) -> None:
    """Y1, Y2."""
    shop = deploy(worker_pool=pool, worker_send_task_events=True, task_send_sent_event=True)
    worker = shop.worker("--pool", pool)
    expected = dict(EXPECTED)
    if pool == "threads" and celery.VERSION < (5, 7):
        del expected["events"]  # With any broker, its dispatcher drops the events that a thread adds while it sends.

    assert {name: shop.call(name) for name in expected} == expected

    worker.terminate()
    assert worker.wait(WAIT_TIMEOUT) == 0


@pytest.mark.long
@pytest.mark.parametrize(
    ("url", "pool", "slots"),
    [
        *((url, "prefork", 4) for url in ("redis", "valkey")),
        *((url, "threads", 4) for url in ("redis", "sqlite")),
        *((url, "gevent", 80) for url in ("redis", "postgresql")),
        ("sqlite", "solo", 1),
    ],
    indirect=["url"],
)
def test_a_healthy_fleet_shares_its_work_and_repeats_none(deploy: Deploy, url: str, pool: str, slots: int) -> None:
    """Y2, Y3, Y7. With gevent, one pool's worth of the backlog blocks for longer than the lease."""
    # With its default of ten connections, the Redis transport fails when many greenlets ack at once.
    options = {"max_connections": 1000} if url.startswith("redis:") else {"lease": 6}
    shop = deploy(worker_concurrency=slots, result_backend=None, broker_transport_options=options)
    nodes, sent = [f"{name}@shop" for name in "abc"], []
    for node in nodes:
        shop.celery("worker", "-n", node, "--pool", pool, "--without-mingle")
    until(lambda: len(shop.recorded("ready")) == 3)

    def run(task: str, count: int, *arguments: Any) -> list[int]:
        """Make tasks ready all at once, and return how many each worker ran."""
        sent.extend(keys := [str(len(sent) + number) for number in range(count)])
        ids = set(shop.call("send_many", task, keys, *arguments, delay=0.5 + count / 200))
        shop.wait_for("end", *keys)
        return [len(ids.intersection(shop.recorded(node))) for node in nodes]

    for task, seconds in ("block_early", 0), ("block_early", 0.1), ("block_late", 0.1):
        run(task, max(2 * slots, 12), seconds)
    assert Counter(shop.recorded("start")) == Counter(sent)

    # Each worker has slots for a third of a burst. On a busy machine, one of them can be late.
    assert any(max(run("early", 3 * slots, None, 2)) <= 1.5 * slots for _ in range(10))
    assert Counter(shop.recorded("start")) == Counter(sent)
    assert "leases_expired" not in shop.log
    # Only Redis needs the sender to declare the exchange.
    assert shop.call("broadcasts", 3, declares=url.startswith("redis:")) == [3, 3]


@pytest.mark.long
@on("redis", "sqlite")
def test_a_new_worker_learns_of_revocations(deploy: Deploy) -> None:
    """Y2."""
    shop = deploy()
    shop.worker()
    assert shop.call("revocation") == EXPECTED["revocation"]
    # Mingle waits for only a second, which a busy machine can miss.
    for number in range(20):
        worker = shop.worker(node=f"other{number}")
        if shop.call("inspect", "revoked", f"other{number}@shop"):
            break
        worker.terminate()
        worker.wait(WAIT_TIMEOUT)

    assert shop.call("inspect", "revoked", f"other{number}@shop") == shop.call("inspect", "revoked") != []


@pytest.mark.long
@pytest.mark.parametrize(
    ("url", "is_persistent"), [("redis", False), ("sqlite", False), ("postgresql", True)], indirect=["url"]
)
def test_rpc_results_arrive(deploy: Deploy, is_persistent: bool) -> None:
    """Y2."""
    shop = deploy(result_backend="rpc://", result_persistent=is_persistent)
    shop.worker()

    assert shop.call("replies") == ["polled", list(range(19, -1, -1)), True]
    assert shop.call("get", "ask", "from a task") == "from a task"


@pytest.mark.long
@on("redis", "sqlite")
def test_commands_and_beat_work(deploy: Deploy) -> None:
    shop = deploy(worker_max_tasks_per_child=1, beat_schedule={"b": {"task": "early", "schedule": 1, "args": ["tick"]}})
    shop.call("send", "early", "purged")
    assert shop.celery("purge", "-f", "-Q", "celery").wait(WAIT_TIMEOUT) == 0
    shop.worker("--beat", "--schedule", str(shop.folder / "schedule"))

    until(lambda: shop.recorded("end").count("tick") > 1)
    assert shop.celery("inspect", "ping", "-d", "first@shop", "-t", "60").wait(WAIT_TIMEOUT) == 0
    assert shop.celery("inspect", "ping", "-d", "absent@shop", "-t", "0.2").wait(WAIT_TIMEOUT) != 0
    assert len({shop.call("get", "describe")["process"] for _ in range(3)}) == 3
    assert "purged" not in shop.recorded("start")
    assert "Purged 1 message" in shop.log
    assert "first@shop: OK" in shop.log


@pytest.mark.long
@on("redis", "valkey")
@pytest.mark.parametrize(("settings", "prefetched"), [({}, 4), ({"worker_disable_prefetch": True}, 0)])
def test_prefetch_settings_apply_to_all_queues_together(
    deploy: Deploy, settings: dict[str, Any], prefetched: int
) -> None:
    if settings and celery.VERSION < (5, 6):
        settings, prefetched = {"worker_prefetch_multiplier": 1}, 1  # The nearest that it has
    shop = deploy(worker_concurrency=1, broker_transport_options={"queue_order_strategy": "priority"}, **settings)
    for queue in "cba":
        for number in range(3):
            shop.call("send", "early", f"{queue}{number}", "gate", queue=queue)
    shop.worker("-Q", "a,b,c")

    until(lambda: shop.recorded("start") and len(shop.call("inspect", "reserved")) == prefetched)
    assert len(shop.recorded("received")) == 1 + prefetched
    shop.open_gate("gate")
    until(lambda: len(shop.recorded("end")) == 9)
    assert shop.recorded("start") == [f"{queue}{number}" for queue in "abc" for number in range(3)]


@pytest.mark.long
@on("redis", "sqlite")
@pytest.mark.parametrize(
    ("options", "command"),
    [("--pool=gevent", ["pool_grow", 2]), ("--autoscale=2,2 --pool=gevent", ["autoscale", 4, 4])],
    ids=["pool_grow", "autoscale"],
)
def test_remote_control_resizes_the_pool(deploy: Deploy, options: str, command: list[Any]) -> None:
    shop = deploy()
    shop.worker(*options.split())

    shop.call("control", *command)

    for key in "abcd":
        shop.call("send", "early", key, "gate")
    shop.wait_for("start", *"abcd")


@pytest.mark.long
@on("redis", "postgresql", "valkey")
def test_the_publish_retry_policy_bridges_an_outage(deploy: Deploy, url: str) -> None:
    """Y6."""
    policy = {"max_retries": 100, "interval_start": 0.5, "interval_step": 0, "interval_max": 0.5}
    relay = Proxy(url)
    shop = deploy(relay.url, task_publish_retry_policy=policy)
    shop.call("send", "early", "before")
    relay.close()

    shop.request("send", "early", "during")
    time.sleep(2)
    with proxy(url, relay.port):
        shop.reply()
        assert shop.call("length", "celery") == 2


@pytest.mark.long
@on("redis", "sqlite")
def test_the_first_queue_keeps_its_priority_after_it_was_empty(deploy: Deploy) -> None:
    options = {"queue_order_strategy": "priority"}
    shop = deploy(worker_concurrency=1, worker_prefetch_multiplier=1, broker_transport_options=options)
    for number in range(6):
        shop.call("send", "late", f"low {number}", "gate", queue="low")
    shop.worker("-Q", "high,low")
    shop.wait_for("start", "low 0")

    shop.call("send", "late", "high", None, queue="high")
    time.sleep(1.5)  # An idle queue is polled once a second.
    shop.open_gate("gate")

    shop.wait_for("start", "high")
    assert shop.recorded("start")[1] == "high"


@pytest.mark.long
@pytest.mark.parametrize(
    ("url", "pool"),
    [
        ("redis", "prefork"),
        ("postgresql", "threads"),
        *(("valkey", pool) for pool in ("solo", "gevent", "prefork --max-tasks-per-child=1")),
    ],
    indirect=["url"],
)
def test_a_stall_repeats_at_most_one_task_per_slot(deploy: Deploy, url: str, pool: str) -> None:
    """Y6. One worker's traffic is held up for longer than the lease, while another worker is idle."""
    lease, backlog = 6, [f"backlog {number}" for number in range(8)]
    shop = deploy(worker_concurrency=2, broker_transport_options={"lease": lease})
    for number in range(4):  # Each child that exits frees one slot too many in Celery's own count.
        shop.call("send", "early", f"before {number}")
    if pool != "solo":  # Its only slot would wait for the store, instead of starting another task.
        shop.call("start_links", "link", "gate")
    shop.call("send", "early", "running", "gate")
    for key in backlog:
        shop.call("send", "early", key, None, 0.5)

    with proxy(url) as relay:
        shop.worker("--pool", *pool.split(), broker_url=relay.url if url.startswith("redis:") else f"rota+{relay.url}")
        shop.wait_for("start", "running")
        if url.startswith("redis:"):
            shop.wait_for("received", *backlog)
        else:
            with rota.open(url) as store:  # Every ack is stored, and the backlog is prefetched.
                until(lambda: [job.state for job in store.queue("celery").jobs()] == ["processing"] * len(backlog))
        relay.is_stalled = True
        shop.open_gate("gate")
        shop.worker("--without-mingle", node="second")
        time.sleep(1.5 * lease)
        relay.is_stalled = False
        shop.wait_for("end", "running" if pool == "solo" else "link next", *backlog)
        assert shop.call("inspect", "ping") == {"ok": "pong"}

    repeated = [key for key, count in Counter(shop.recorded("start")).items() if count > 1]
    assert set(repeated) <= set(backlog)
    assert len(repeated) <= 2
    if not url.startswith("redis:"):
        until(lambda: shop.log.count("ack_not_stored") >= len(repeated))
