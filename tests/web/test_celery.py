"""Celery's messages and workers on the dashboard."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import rota
import rota.web
from rota.model.rules import BINDINGS_QUEUE
from rota.testing import ManualClock
from support.dashboard import report
from support.envelopes import BODY, CELERY_ID, HOSTILE_HEADERS, envelope, publish
from support.probes import samples

from .conftest import Client, read_only

Read = Callable[[str], str]


def test_pages_show_the_task_and_not_the_envelope(store: rota.Store, read: Read) -> None:
    job = publish(store)
    store.queue("celery").claim_one().fail("rejected")

    for url in ("/jobs", "/jobs?state=dead", f"/jobs/{job}", f"/search?q={CELERY_ID}"):
        page = read(url)
        assert all(text in page for text in ("shop.charge", CELERY_ID, "('Zoë', 42) {'card': 'visa'}")), page
        assert BODY not in page


@pytest.mark.parametrize("redact", [None, lambda job: None])
def test_search_finds_every_retry(store: rota.Store, make_client: Callable[..., Client], redact: Any) -> None:
    first, retry = publish(store), publish(store, envelope(retries=1), queue="slow")
    publish(store, envelope(id="child", parent_id=CELERY_ID))
    client = make_client(redact=redact)

    assert client.job_ids(f"/search?q={CELERY_ID}") == [retry, first]
    assert client.job_ids(client.link(f"/jobs/{first}", CELERY_ID) or "") == [retry, first]


def test_header_search_reaches_the_end_of_a_long_queue(store: rota.Store, client: Client) -> None:
    job = publish(store)
    store.queue("celery").enqueue_many(envelope(id=str(number)) for number in range(1_000))

    assert client.job_ids(f"/search?q={CELERY_ID}") == [job]


@pytest.mark.parametrize("redact", [lambda job: {**job.payload, "card": "hidden"}, lambda job: 1 / 0])
def test_redact_hides_all_but_the_name_and_id(
    store: rota.Store, make_client: Callable[..., Client], redact: Any
) -> None:
    job = publish(store, envelope(tenant="acme"))
    client = make_client(redact=redact)

    for url in ("/jobs", f"/jobs/{job}", f"/search?q={CELERY_ID}"):
        assert CELERY_ID in client.text(url)
    for secret in ("Zoë", "visa", "acme", BODY):
        assert all(secret not in client.get(url).text for url in ("/jobs", f"/jobs/{job}", f"/search?q={CELERY_ID}"))
        assert client.job_ids(f"/jobs?search={secret}") == client.job_ids(f"/search?q={secret}") == []


@pytest.mark.parametrize("headers", HOSTILE_HEADERS, ids=range(len(HOSTILE_HEADERS)))
def test_hostile_headers(store: rota.Store, client: Client, headers: object) -> None:
    job = publish(store, envelope() | {"headers": headers, "properties": headers})

    for url in ("/jobs", f"/jobs/{job}", "/search?q=script"):
        assert "<script>" not in client.get(url).raise_for_status().text


def test_messages_are_readable_beside_an_apps_codec() -> None:
    class Reversed:
        def encode(self, obj: Any) -> str:
            return json.dumps(obj)[::-1]

        def decode(self, text: str) -> Any:
            return json.loads(text[::-1])

    with rota.open("memory://", codec=Reversed()) as store:
        publish(store)

        assert CELERY_ID in Client(rota.web.app(store, authorize=read_only)).text("/jobs")


def test_an_ack_is_not_called_a_success(store: rota.Store, read: Read) -> None:
    job = publish(store)
    store.queue("celery").claim_one().ack()
    report(store, "celery", 9, task="shop.charge", seconds=0, celery_node="celery@blue")

    task_page = "/tasks/detail?queue=celery&name=shop.charge"
    for url in ("/", "/jobs", f"/jobs/{job}", "/queues/detail?queue=celery", "/tasks", task_page):
        assert "succe" not in read(url).lower()
        assert "%" not in read(url)
    assert "Celery acknowledged this message" in read(f"/jobs/{job}")
    assert "9 0 0 – – –" in read("/tasks")
    assert "Duration" not in read(task_page)


def test_acks_do_not_dilute_the_failure_rate(store: rota.Store, read: Read) -> None:
    report(store, "celery", 96, seconds=0, celery_node="celery@blue")
    report(store, "mails", 3, retried=1)

    assert "Failure rate 25%" in read("/")


def test_celery_workers_count_as_workers(store: rota.Store, clock: ManualClock, client: Client, read: Read) -> None:
    job = publish(store)
    clock.advance(60)
    assert "celery worker" in read(f"/jobs/{job}")

    report(store, "celery", celery_node="celery@blue", busy=1, running=[])

    for url in ("/", "/queues", "/queues/detail?queue=celery", f"/jobs/{job}", "/workers"):
        assert "no worker" not in read(url).lower()
    assert "celery@blue" in read("/workers")
    assert "Idle" not in read("/workers")
    assert [n for (name, _), n in samples(client.get("/metrics").text).items() if name == "rota_queue_workers"] == [1]


def test_alerts_for_what_a_celery_worker_cannot_do(store: rota.Store, clock: ManualClock, read: Read) -> None:
    store.schedules.put("nightly", 60, rota.JobSpec(1))
    clock.advance(3_600)
    report(store, "celery", celery_node="celery@blue", unknown=[["celery", "resize"]])

    assert "Celery workers cannot run some jobs in celery" in read("/")
    assert "Unregistered" not in read("/")
    assert "start `rota worker` too" in read("/")


def test_bindings_are_hidden(store: rota.Store, client: Client) -> None:
    binding = store.queue(BINDINGS_QUEUE).enqueue(["route"], group="digest", unique_key="digest", delay=1e9)
    publish(store)

    for url in ("/", "/queues", "/jobs", "/failures", "/metrics", f"/search?q={binding}", "/search?q=digest"):
        assert BINDINGS_QUEUE not in client.get(url).raise_for_status().text
    assert client.get(f"/jobs/{binding}").status_code == 404


def test_broker_url_names_the_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    app = rota.App("rota+sqlite:///broker.db")
    publish(app.store)

    assert f"Store: {tmp_path}/broker.db" in Client(rota.web.app(app, authorize=read_only)).text("/jobs")
    app.close()
