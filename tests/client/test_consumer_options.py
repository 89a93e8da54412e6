"""A consumer is told once when the job options of its handle do not apply."""

from __future__ import annotations

import math
from typing import Any

import pytest

import rota

OPTIONS = {"visibility": 3600, "max_attempts": 10, "backoff": 0.5, "keep_done": 60}


@pytest.mark.parametrize(("option", "value"), [*OPTIONS.items(), ("max_attempts", math.inf)])
def test_one_warning_names_the_option_and_its_remedies_work(
    store: Any, caplog: pytest.LogCaptureFixture, option: str, value: float
) -> None:
    given, text = {option: value}, f"{option}={'math.inf' if value == math.inf else value}"
    store.queue("videos").enqueue_many(["a", "b", "c"])
    consumer = store.queue("videos", **given)

    assert consumer.claim_one().ack()
    assert consumer.ack_batch(consumer.claim_batch(n=5)) == 2

    (warning,) = caplog.messages
    assert f"store.queue('videos', {text}) or enqueue(…, {text})" in warning
    assert ("claim_one(visibility=3600)" in warning) == (option == "visibility")
    caplog.clear()
    store.queue("videos", **given).enqueue("a")
    store.queue("videos").enqueue("b", **given)
    assert len(store.queue("videos", **given).claim_batch(n=5)) == 2
    assert caplog.messages == []


def test_new_handles_warn_once_per_queue_and_option(store: Any, caplog: pytest.LogCaptureFixture) -> None:
    for name in ("videos", "images"):
        store.queue(name).enqueue_many(range(6))
        for options in [{"visibility": 3600}, {"visibility": 3600, "max_attempts": 10}]:
            for _ in range(3):
                assert store.queue(name, **options).claim_one().ack()

    texts = ["visibility=3600", "max_attempts=10"]
    remedies = [f"store.queue({name!r}, {text})" for name in ("videos", "images") for text in texts]
    assert all(remedy in message for remedy, message in zip(remedies, caplog.messages, strict=True))


def test_a_lease_chosen_by_the_claim_applies(store: Any, caplog: pytest.LogCaptureFixture) -> None:
    store.queue("videos").enqueue_many(["a", "b"])
    consumer = store.queue("videos", visibility=3600)

    jobs = [consumer.claim_one(visibility=3600), *consumer.claim_batch(n=1, visibility=3600)]

    assert [job.claim_expires_at - job.claimed_at for job in jobs] == [3600, 3600]
    assert caplog.messages == []


def test_no_warning_without_a_mistake(store: Any, caplog: pytest.LogCaptureFixture) -> None:
    producer, both = store.queue("videos"), store.queue("videos", **OPTIONS)
    both.enqueue("an exception to its own defaults", max_attempts=3, visibility=300)
    assert both.claim_one()
    producer.enqueue("the producer chose other values", max_attempts=5, visibility=60)
    assert store.queue("videos", max_attempts=10, visibility=3600).claim_one()
    for consumer in (store.queue("videos"), store.queue("videos", max_attempts=3), store.outbox("videos")):
        producer.enqueue("defaults")
        assert consumer.claim_one()

    assert caplog.messages == []


def test_a_worker_does_not_warn(caplog: pytest.LogCaptureFixture) -> None:
    app = rota.App(task_defaults={"max_attempts": 10})
    app.queue("videos", visibility=3600)
    app.handler("videos")(lambda job: None)
    with app.testing() as jobs:
        jobs.store.queue("videos").enqueue("a")
        assert app.drain() == 1

    assert [record for record in caplog.records if record.levelname == "WARNING"] == []


def test_a_transport_warns_of_events_from_before_its_limit(store: Any, caplog: pytest.LogCaptureFixture) -> None:
    store.transport("orders").publish("a", "early")
    consumer = store.transport("orders", max_attempts=2)

    assert consumer.claim().job.max_attempts is None

    (warning,) = caplog.messages
    assert "store.transport('orders', max_attempts=2) in the producer" in warning
    caplog.clear()
    store.transport("orders", max_attempts=2).publish("b", "late")
    assert store.transport("orders", max_attempts=2).claim().job.max_attempts == 2
    assert caplog.messages == []
