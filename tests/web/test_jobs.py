"""The job list, the job page and redaction."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest

import rota
import rota.web
from rota import JobSpec
from rota.testing import ManualClock
from support.dashboard import report
from tasks import streaming_app

from .conftest import Client

MAILS = "/jobs?queue=mails"


@pytest.mark.parametrize("query", ["", "&search=order"])
@pytest.mark.parametrize("order", ["newest", "oldest"])
def test_pagination(client: Client, store: rota.Store, order: str, query: str) -> None:
    ids = store.queue("mails").enqueue_many({"order": number} for number in range(120))
    url, pages = f"{MAILS}&order={order}{query}", []
    while url:
        pages.append(client.job_ids(url))
        url = client.link(url, "Next page")

    ids = sorted(ids, reverse=order == "newest")
    assert pages == [ids[:50], ids[50:100], ids[100:]]


def test_tabs_and_filters(client: Client, store: rota.Store, clock: ManualClock) -> None:
    queue = store.queue("mails")
    dead = queue.enqueue(1, group="acme")
    queue.claim_one().fail("KeyError: 'vat_id'")
    clock.advance(7_200)
    retrying = queue.enqueue({"city": "Köln", "floor": 3})
    queue.claim_one().retry("timeout", delay=60)
    scheduled = queue.enqueue(3, name="greet", delay=60)

    for query, ids in {
        "state=pending": [scheduled, retrying],
        "state=scheduled": [scheduled],
        "state=retrying": [retrying],
        "state=dead": [dead],
        "group=acme": [dead],
        "name=greet": [scheduled],
        "error=KeyError&since=1d": [dead],
        "error=OSError": [],
        "since=1h": [],
        f"cause={queue.failures()[0].cause}": [dead],
        "search=KÖLN": [retrying],
        "search=floor%3D3": [retrying],
    }.items():
        assert client.job_ids(f"{MAILS}&{query}") == ids, query
    assert 'city="Köln", floor=3 Retrying timeout 1 / 3 in 60s' in client.text(MAILS)


def test_a_search_runs_to_the_end(client: Client, store: rota.Store) -> None:
    needle, *_ = store.queue("mails").enqueue_many(["needle", *range(1_000)])
    url = f"{MAILS}&search=needle"

    assert client.job_ids(url) == [needle]
    assert client.link(url, "Next page") is None


@pytest.mark.parametrize("query", ["name=greet", "search=1", "state=scheduled"])
def test_filtered_list_does_not_offer_to_delete_all(client: Client, store: rota.Store, query: str) -> None:
    store.queue("mails").enqueue(1, name="greet", delay=60)

    assert "Delete all" in client.text(MAILS)
    assert "Delete all" not in client.text(f"{MAILS}&{query}")


def test_list_truncates_long_text(client: Client, store: rota.Store) -> None:
    job_id = store.queue("mails").enqueue("y" * 60_000)
    store.queue("mails").claim_one().fail("x" * 60_000)

    assert len(client.text(MAILS)) < 1_000
    assert "x" * 60_000 in client.text(f"/jobs/{job_id}")


@pytest.mark.parametrize("is_lost", [True, False])
def test_dead_job_says_whether_its_worker_was_lost(
    client: Client, store: rota.Store, clock: ManualClock, is_lost: bool
) -> None:
    queue = store.queue("mails", max_attempts=2, visibility=10)
    job_id = queue.enqueue(1)
    queue.claim_one().retry("timeout", delay=0)
    job = queue.claim_one()
    if not is_lost:
        job.retry("timeout")
    clock.advance(11)
    assert queue.claim_one() is None

    for url in ("/", "/failures", MAILS, f"/jobs/{job_id}"):
        assert bool(re.search("worker (was )?lost", client.text(url).lower())) == is_lost, url


def test_job_page_explains_why_it_is_not_running(client: Client, store: rota.Store) -> None:
    queue = store.queue("images", max_running_per_group=1)
    first, second = queue.enqueue_many([JobSpec(1, group="acme", name="resize")] * 2)
    job = queue.claim_one("blue-3")

    assert "This job is running on blue-3." in client.text(f"/jobs/{first}")
    assert f"is at capacity (1 of 1 running). Blocked by resize #{first} on blue-3" in client.text(f"/jobs/{second}")

    job.retry('Traceback (most recent call last):\n  File "/srv/shop/images.py", line 58, in resize\nOSError: cut', 60)
    assert "waiting for its next attempt. It can run in 60s" in client.text(f"/jobs/{first}")
    assert "OSError: cut 22:14:00 · 0s on blue-3 · resize, shop/images.py:58" in client.text(f"/jobs/{first}")


def test_paused_group_points_to_its_dead_job(client: Client, store: rota.Store) -> None:
    queue = store.queue("mails", on_dead="pause")
    first, second = queue.enqueue_many([JobSpec(1, group="acme")] * 2)
    queue.claim_one().fail()
    urls = (f"{MAILS}&group=acme", f"/jobs/{second}")

    assert "Pending Group paused" in client.text(MAILS)
    assert all(f"Retry job {first}" in client.text(url) and client.link(url, "Resume group") for url in urls)
    queue.purge("dead")
    assert not any("Retry job" in client.text(url) for url in urls)


def test_redriven_job_keeps_its_earlier_failures(client: Client, store: rota.Store) -> None:
    queue = store.queue("mails")
    job_id = queue.enqueue(1)
    queue.claim_one().fail("KeyError: 43")
    queue.redrive([job_id])

    page = client.text(f"/jobs/{job_id}")
    assert "The mails queue has no worker" in page
    assert "before the redrive KeyError: 43" in page


def test_redact_governs_every_page_and_the_search(make_client: Callable[..., Client], store: rota.Store) -> None:
    queue = store.queue("mails", keep_done=60)
    job_id = queue.enqueue({"token": "hunter2", "order": 42})
    queue.claim_one().ack("used hunter2")
    store.schedules.put("daily", "@daily", JobSpec("hunter2"))
    plain, redacted = make_client(), make_client(redact=lambda job: {"order": job.payload["order"]})

    for url in (MAILS, f"/jobs/{job_id}", "/schedules/detail?name=daily"):
        assert "hunter2" in plain.get(url).text
        assert "hunter2" not in redacted.get(url).text
    assert plain.job_ids(f"{MAILS}&search=hunter") == redacted.job_ids(f"{MAILS}&search=42") == [job_id]
    assert redacted.job_ids(f"{MAILS}&search=hunter") == []


@pytest.mark.parametrize("own", [None, lambda job: {**job.payload, "email": "hidden"}])
def test_a_library_keeps_its_redact(store: rota.Store, own: Any) -> None:
    app, library = rota.App(store, redact=own), rota.App(redact=lambda job: {**job.payload, "card": "hidden"})
    client = Client(rota.web.app(app, authorize=lambda request, action: True))
    app.include(library)
    charge = library.task(lambda card, email: "receipt-7", name="charge", keep_done=60)
    greet = app.task(lambda card: "greeting-7", name="greet", keep_done=60)
    charged, greeted = charge.enqueue("card-4111", "ada@example.org"), greet.enqueue("birthday")
    app.drain()
    not_imported = app.by_name("refund").enqueue(card="card-4111")
    store.schedules.put("monthly", 60, charge.item("card-4111", ""))

    for url in ("/jobs", f"/jobs/{charged.id}", f"/jobs/{not_imported.id}", "/schedules"):
        assert "card-4111" not in client.text(url)
    assert "receipt-7" not in client.text(f"/jobs/{charged.id}")
    assert ("ada@example.org" in client.text(f"/jobs/{charged.id}")) == (own is None)
    assert "birthday" in client.text(f"/jobs/{greeted.id}")
    assert ("greeting-7" in client.text(f"/jobs/{greeted.id}")) == (own is None)


def test_failing_redact_hides_arguments_and_logs_once(
    make_client: Callable[..., Client], store: rota.Store, caplog: pytest.LogCaptureFixture
) -> None:
    store.queue("mails").enqueue_many(["hunter2"] * 3)

    page = make_client(redact=lambda job: job.payload["order"]).text(MAILS)

    assert "redact failed" in page
    assert "hunter2" not in page
    assert len([record for record in caplog.records if record.exc_info]) == 1


@pytest.mark.parametrize(("value", "text"), [({(1, 2): 3}, "(1, 2)"), ("\ud800", "\\ud800")], ids=["key", "surrogate"])
def test_unusual_values_are_displayed(
    make_client: Callable[..., Client], store: rota.Store, value: object, text: str
) -> None:
    job_id = store.queue("mails").enqueue(1)

    for url in (MAILS, f"/jobs/{job_id}"):
        assert text in make_client(redact=lambda job: value).text(url)


def test_tabs_show_their_counts(client: Client, store: rota.Store) -> None:
    store.queue().enqueue_many([1, rota.JobSpec(2, delay=60)])

    assert "Pending 2 Scheduled 1 Retrying Running" in client.text("/jobs")


def test_job_page_shows_the_log_unless_it_is_redacted(store: rota.Store, make_client: Callable[..., Client]) -> None:
    app = rota.App(store)
    result = app.task(name="noisy", keep_done=60)(lambda: streaming_app.logger.info("<b>card 4242</b>")).enqueue()
    app.drain()

    assert "<b>card 4242</b>" in make_client().text(f"/jobs/{result.id}")
    assert "4242" not in make_client(redact=lambda job: {}).text(f"/jobs/{result.id}")


@pytest.mark.parametrize("order", ["newest", "oldest"])
def test_the_list_opens_on_all_queues(client: Client, store: rota.Store, order: str) -> None:
    ids = [store.queue("mails" if number % 7 else "reports").enqueue(number) for number in range(130)]

    seen: list[int] = []
    after: list[str] | None = [""]
    while after:
        html = client.get(f"/jobs?order={order}&after={after[0]}").text
        seen += map(int, re.findall(r'<tr id="job-(\d+)"', html))
        after = re.findall(r'after=(\d+)">Next page', html)
    assert seen == sorted(ids, reverse=order == "newest")


def test_a_jobs_page_explains_why_workers_release_it(store: rota.Store, client: Client) -> None:
    app, queue = rota.App(store), store.queue("default")
    app.task(name="greet")(lambda name: None)
    unknown, unreadable = queue.enqueue({}, name="wave"), queue.enqueue({"nom": "Ada"}, name="greet")
    app.run(burst=True)

    assert "Workers cannot read this job's arguments." in client.text(f"/jobs/{unreadable}")
    assert "f the task 'wave' is new, restart the workers" in client.text(f"/jobs/{unknown}")
    report(store, "default", unknown=[("default", "wave")])
    assert "Workers do not know the task wave." in client.text(f"/jobs/{unknown}")


def test_job_page_says_where_a_job_is_stuck_and_which_worker_it_died_with(client, store, clock):
    queue = store.queue("mails")
    job_id = queue.enqueue(1, max_attempts=1, visibility=100)
    queue.claim_one("w1")
    running = [(job_id, "mails", None, store.session.engine.now())]
    report(store, "w1", running=running, stacks={'  File "shop.py", line 7, in <call_vendor>\n': [job_id]})

    assert "line 7, in &lt;call_vendor&gt;" in client.get(f"/jobs/{job_id}").text

    clock.advance(101)
    assert queue.claim_one("w2") is None
    assert "worker w1 was lost" in client.get(f"/jobs/{job_id}").text
