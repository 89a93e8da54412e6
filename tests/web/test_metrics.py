"""The dashboard's queue gauges."""

from __future__ import annotations

from collections.abc import Callable

import pytest

import rota
import rota.web
from rota.model.rules import SEARCH_LIMIT
from rota.testing import ManualClock
from support.probes import samples

from .conftest import Client, read_only

TOKEN = "0123456789abcdef"
BEARER = {"Authorization": f"Bearer {TOKEN}"}


def test_gauges_exist_without_a_worker(client: Client, store: rota.Store) -> None:
    queue = store.queue("mail")
    queue.enqueue_many([1, 2, 3, rota.JobSpec(4, delay=60)])
    queue.claim_one()

    gauges = samples(client.get("/metrics").text)

    values = {(name, dict(labels).get("state")): value for (name, labels), value in gauges.items()}
    assert values["rota_queue_ready_jobs", None] == 2
    assert values["rota_queue_jobs", "pending"] == 3
    assert values["rota_queue_jobs", "processing"] == 1


def test_runnable_jobs_leave_out_what_a_limit_holds_back(client: Client, store: rota.Store) -> None:
    store.queue("limited", max_running=2).enqueue_many(range(30))
    store.queue("limited").claim_one()
    store.queue("free").enqueue_many(range(30))

    gauges = samples(client.get("/metrics").text)

    runnable = {dict(labels)["queue"]: n for (name, labels), n in gauges.items() if name == "rota_queue_runnable_jobs"}
    assert runnable == {"limited": 1, "free": 30}


def test_paused_groups_are_counted(url: str, clock: ManualClock) -> None:
    with rota.open(url, clock=clock) as store:
        client = Client(rota.web.app(store, authorize=read_only))

        def paused() -> dict[str, float]:
            gauges = samples(client.get("/metrics").text).items()
            return {dict(labels)["queue"]: n for (name, labels), n in gauges if name == "rota_queue_paused_groups"}

        orders, mails = store.queue("orders", ordered=True, on_dead="pause"), store.queue("mails")
        orders.enqueue_many(rota.JobSpec(n, group=group) for n, group in enumerate(["dies", "dies", "held", "timed"]))
        orders.pause("held")
        orders.pause("timed", until=clock.now() + 60)
        orders.claim_one().fail("no such order")
        mails.enqueue(1, group="held")
        mails.pause()
        for n in range(101):
            store.queue("many").pause(f"tenant-{n}")

        assert paused() == {"orders": 3, "mails": 0, "many": 101}
        clock.advance(61)
        orders.resume("held")
        assert paused() == {"orders": 1, "mails": 0, "many": 101}


def test_schedule_gauges_tell_how_long_a_success_is_overdue(url: str, clock: ManualClock) -> None:
    """Contract: W7."""
    with rota.open(url, clock=clock) as store:
        app, client, broken = rota.App(store), Client(rota.web.app(store, authorize=read_only)), {"new"}

        @app.task(max_attempts=1)
        def backup(name: str) -> None:
            assert name not in broken

        def after(seconds: float) -> dict[str, tuple[float, ...]]:
            clock.advance(seconds)
            app.run(burst=True, signals=False)
            gauges = samples(client.get("/metrics").text).items()
            found = [(dict(labels)["schedule"], n) for (name, labels), n in gauges if name.startswith("rota_schedule_")]
            return {name: tuple(n for other, n in found if other == name) for name, _ in found}

        start = clock.now()
        for name in "new", "old":
            store.schedules.put(name, 100, backup.item(name))
        assert after(100) == {"new": (0, 0), "old": (start + 100, 0)}
        broken.add("old")
        assert after(130) == {"new": (0, 130), "old": (start + 100, 30)}

        broken.remove("new")
        store.schedules.pause("old")
        assert after(70) == {"new": (start + 300, 0), "old": (start + 100, 0)}
        store.schedules.delete("old")
        store.schedules.put("old", 100, backup.item("old"))
        assert after(1).keys() == {"new"}


@pytest.mark.long
def test_expired_jobs_do_not_hide_the_backlog_on_postgresql(postgres_url: str, clock: ManualClock) -> None:
    """Contract: Q14."""
    with rota.open(postgres_url, clock=clock) as store:
        client, queue = Client(rota.web.app(store, authorize=read_only)), store.queue("push")

        def runnable() -> float:
            gauges = samples(client.get("/metrics").text)
            return sum(value for (name, _), value in gauges.items() if name == "rota_queue_runnable_jobs")

        queue.enqueue_many([rota.JobSpec(n, expires=10) for n in range(SEARCH_LIMIT)])
        clock.advance(20)
        queue.enqueue("later", delay=60)
        assert runnable() == 0
        queue.enqueue_many(range(5))
        assert runnable() == 5


def test_token_grants_only_the_gauges(make_client: Callable[..., Client]) -> None:
    client = make_client(authorize=lambda request, action: False, metrics_token=TOKEN)

    assert client.get("/metrics", headers=BEARER).status_code == 200
    assert client.get("/metrics", headers={"Authorization": "Bearer wrong"}).status_code == 403
    assert client.get("/jobs", headers=BEARER).status_code == 403
    without_token = make_client(authorize=lambda request, action: False)
    assert without_token.get("/metrics", headers={"Authorization": "Bearer None"}).status_code == 403
    with pytest.raises(ValueError, match="at least 16"):
        make_client(metrics_token="short")


def test_outage_is_not_reported_as_empty_queues(make_client: Callable[..., Client], store: rota.Store) -> None:
    client = make_client(metrics_token=TOKEN)
    store.close()

    assert client.get("/metrics").status_code == client.get("/metrics", headers=BEARER).status_code == 503
