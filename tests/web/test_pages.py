"""The pages of jobs, groups and schedules, also with names that are hard to put into an address."""

from __future__ import annotations

import html
import re
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urljoin

import pytest

import rota
import rota.web
from rota.testing import ManualClock

from .conftest import Browser

SCRIPT = """<script>alert("1")</script>'&amp;"""
NAMES = [SCRIPT, "..", ".", "a/../b?c=d#e&f=%2F+g h", "--all", "x" * 255, "ü" * 255, "{{ link }}"]


def text_of(page: str) -> str:
    """Return the words of a page."""
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", page[page.index("<main") :])).split())


def links(address: str, page: str) -> set[str]:
    found = re.findall(r'(?:href|hx-get)="([^"#]*)"', page)
    return {urljoin(address, html.unescape(link)) for link in found}


@pytest.mark.parametrize("name", NAMES)
def test_every_link_leads_to_a_page_that_shows_hostile_texts_as_texts(
    browser: Browser, store: rota.Store, name: str
) -> None:
    queue = store.queue(name, max_attempts=1)
    for payload in range(4):
        queue.enqueue({"text": SCRIPT, "n": payload}, group=name, name=name, unique_key=f"{payload}{name}"[:255])
    queue.claim_one(name).fail(f"ValueError: {SCRIPT}")  # type: ignore[union-attr]
    queue.claim_one(name)
    queue.pause(name, reason=SCRIPT)
    store.schedules.put(name, "@daily", rota.JobSpec(SCRIPT, queue=name, name=name))
    store.schedules.pause(name, reason=SCRIPT)

    seen, found = set[str](), {"/jobs", "/schedules"}
    while new := found - seen:
        address = new.pop()
        seen.add(address)
        # Browsers resolve ".." in a path, also if it is encoded.
        assert ".." not in address.partition("?")[0]
        response = browser.get(address)
        assert response.status_code == 200, address
        if response.headers["Content-Type"].startswith("text/html"):
            assert "<script>alert" not in response.text
            found |= links(str(response.url.path), response.text)
    assert len(seen) > 20


def test_a_list_has_50_rows_and_leads_to_the_next_ones(browser: Browser, store: rota.Store) -> None:
    store.queue("mails").enqueue_many(range(120))
    address, seen = "/jobs?queue=mails", []
    while address:
        page = browser.get(address).text
        seen.append(re.findall(r'href="/jobs/(\d+)\?', page))
        following = re.search(r'href="([^"]*)">Next page', page)
        address = html.unescape(following[1]) if following else ""
    assert [len(ids) for ids in seen] == [50, 50, 20]
    assert len({id for ids in seen for id in ids}) == 120


def test_filters_of_the_jobs_are_in_the_address(browser: Browser, store: rota.Store, clock: ManualClock) -> None:
    queue = store.queue("mails", max_attempts=1)
    for error in ("KeyError: 'vat_id'", "TimeoutError: no answer"):
        queue.enqueue(1, group="ada", name="bill")
        queue.claim_one().fail(error)  # type: ignore[union-attr]
        clock.advance(7_200)
    queue.enqueue(1, group="bob", name="greet")

    def ids(**query: str) -> list[int]:
        page = browser.get("/jobs", params={"queue": "mails", **query}).text
        return sorted({int(id) for id in re.findall(r'href="/jobs/(\d+)\?', page)})

    first, second, third = ids()
    assert ids(state="dead") == [first, second]
    assert ids(state="pending") == [third]
    assert ids(group="ada") == [first, second]
    assert ids(name="greet") == [third]
    assert ids(error="KeyError") == [first]
    assert ids(since="1h") == []
    assert ids(since="1d", error="TimeoutError") == [second]
    assert ids(cause=queue.failures(rota.DeadLetterFilter(error="vat_id"))[0].cause) == [first]


def test_a_job_says_why_it_does_not_run(browser: Browser, store: rota.Store, clock: ManualClock) -> None:
    queue = store.queue("images", max_running_per_group=1, max_attempts=3)
    first, second = (queue.enqueue({"width": width}, group="ada", name="resize") for width in (1, 2))
    claim = queue.claim_one("blue-3")
    assert claim is not None

    assert "blue-3 is working on it." in text_of(browser.get(f"/jobs/{first}?queue=images").text)
    waiting = text_of(browser.get(f"/jobs/{second}?queue=images").text)
    assert "It does not run because its group already runs 1 of 1 jobs." in waiting
    assert f"{first} resize on blue-3" in waiting

    clock.advance(4)
    frame = 'File "/srv/shop/images.py", line 58, in resize'
    claim.retry(f"Traceback (most recent call last):\n  {frame}\nOSError: cut", 60)
    failed = text_of(browser.get(f"/jobs/{first}?queue=images").text)
    assert "because it is waiting for its next attempt." in failed
    assert "1 OSError cut resize, shop/images.py:58" in failed
    assert f"rota run-now images {first} Run it now…" in failed


def test_a_list_does_not_call_jobs_ready_that_their_group_holds_up(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("images", ordered=True)
    first, second, third = queue.enqueue_many(
        [rota.JobSpec(n, group=group) for n, group in enumerate(["ada", "ada", "bob"])]
    )
    queue.pause("bob", reason="wrong address")

    shown = text_of(browser.get("/jobs?queue=images").text)
    assert f"job {first} ada waits" in shown
    assert f"job {second} ada waits" in shown
    assert f"job {third} bob paused: wrong address" in shown
    assert f"job {third} waits" in text_of(browser.get("/jobs?queue=images&group=bob").text)


def test_only_a_job_that_is_still_dead_is_to_be_run_again(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("orders", on_dead="pause")
    first, second = queue.enqueue_many([rota.JobSpec(n, group="ada") for n in (1, 2)])
    queue.claim_one().fail()
    addresses = ("/jobs?queue=orders&group=ada", f"/jobs/{second}?queue=orders")

    for address in addresses:
        assert f"First run job {first} again" in text_of(browser.get(address).text)
    queue.purge("dead")
    for address in addresses:
        assert "First run" not in browser.get(address).text


def test_a_redriven_job_shows_which_attempts_failed_before(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("mails", max_attempts=1, keep_done=60)
    job = queue.enqueue(1)
    queue.claim_one().fail("KeyError: 43")  # type: ignore[union-attr]
    address = f"/jobs/{job}?queue=mails"
    assert "1 KeyError 43" in text_of(browser.get(address).text)

    queue.redrive([job])
    assert "No worker takes jobs from mails." in text_of(browser.get(address).text)
    queue.claim_one().ack()  # type: ignore[union-attr]

    page = text_of(browser.get(address).text)
    assert "Failed attempts KeyError 43 Before it was redriven" in page
    assert "1 of 1 since it was redriven" in page


def test_a_job_is_found_without_its_queue(browser: Browser, store: rota.Store) -> None:
    store.queue("a").enqueue(1)
    job = store.queue("b").enqueue("found")
    assert "found" in browser.get(f"/jobs/{job}").text
    missing = browser.get("/jobs/99")
    assert missing.status_code == 404
    assert "There is no job 99" in missing.text


def test_runs_within_a_minute_are_shown_with_their_seconds(browser: Browser, store: rota.Store) -> None:
    store.schedules.put("often", 2, rota.JobSpec(1, queue="mails"))
    store.schedules.put("daily", "@daily", rota.JobSpec(1, queue="mails"))
    assert "22:13:22 UTC in 2 s 22:13:24 UTC in 4 s" in text_of(browser.get("/schedules?name=often").text)
    assert " 00:00 UTC in" in text_of(browser.get("/schedules?name=daily").text)


def test_lists_show_no_payloads_and_redact_hides_them(visit: Callable[..., Browser], store: rota.Store) -> None:
    queue = store.queue("mails", keep_done=60)
    job = queue.enqueue({"to": "ada@example.com", "order": 42})
    queue.claim_one().ack("sent to ada@example.com")  # type: ignore[union-attr]
    store.schedules.put("daily", "@daily", rota.JobSpec("ada@example.com", queue="mails"))
    browser = visit(redact=lambda job: {"order": job.payload["order"]})
    for address in ("/jobs?queue=mails", f"/jobs/{job}", "/schedules?name=daily", "/schedules", "/find?q=ada"):
        assert "ada@" not in browser.get(address).text
    assert "42" in browser.get(f"/jobs/{job}").text
    assert "ada@" in visit().get(f"/jobs/{job}").text
    assert "ada@" not in visit().get("/jobs?queue=mails").text


def test_a_job_is_shown_without_its_payload_if_redact_fails(visit: Callable[..., Browser], store: rota.Store) -> None:
    address = f"/jobs/{store.queue('mails').enqueue(['ada@example.com'])}"
    page = visit(redact=lambda job: job.payload["email"]).get(address)
    assert page.status_code == 200
    assert "redact has failed" in page.text
    assert "ada@" not in page.text
    # JSON has no such keys.
    assert "(1, 2)" in visit(redact=lambda job: {(1, 2): "hidden"}).get(address).text


@pytest.mark.parametrize("name", ["path", "self", "changes", "query"])
def test_an_address_may_have_any_other_value(browser: Browser, name: str) -> None:
    assert browser.get(f"/jobs?{name}=1").status_code == 200


def test_lists_show_only_the_beginning_of_a_long_error(browser: Browser, store: rota.Store) -> None:
    queue = store.queue("mails")
    job = queue.enqueue(1)
    queue.claim_one().fail("x" * 60_000)  # type: ignore[union-attr]
    assert len(browser.get("/jobs?queue=mails").text) < 10_000
    assert len(browser.get(f"/jobs/{job}").text) > 60_000


def test_the_search_finds_ids_keys_groups_and_queues(browser: Browser, store: rota.Store) -> None:
    job = store.queue("a").enqueue(1, unique_key="cover-7", group="customer-1")
    store.queue("b").enqueue(1, group="customer-2")

    def search(text: str) -> str:
        return str(browser.get("/find", params={"q": text}).url).removeprefix("http://127.0.0.1")

    assert search(str(job)) == search("cover-7") == f"/jobs/{job}?queue=a"
    assert search("customer-2") == "/jobs?queue=b&group=customer-2"
    assert search("b") == "/jobs?queue=b"
    assert search("customer") == "/find?q=customer"
    store.queue("b").enqueue(1, group="customer-1")
    assert search("customer-1") == "/find?q=customer-1"
    assert "/jobs?queue=b&amp;group=customer-1" in browser.get("/find?q=customer-1").text
    assert "No job has this id" in browser.get("/find?q=nothing").text


def test_a_refresh_has_only_the_content_and_the_title(browser: Browser) -> None:
    page = browser.get("/jobs", headers={"HX-Request": "true"}).text
    assert page.startswith("<title>Queues · Rota</title>")
    assert "<nav" not in page
    assert "hx-get" in browser.get("/jobs").text
    assert "hx-get" not in browser.get("/jobs?paused=1").text


def test_a_store_that_is_away_is_a_503_that_tries_again(browser: Browser, store: rota.Store) -> None:
    store.close()
    page = browser.get("/jobs?queue=mails")
    assert page.status_code == 503
    assert "The store does not answer" in page.text
    assert 'hx-get="/jobs?queue=mails"' in page.text


def test_a_missing_file_is_shown_as_soon_as_it_exists(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/rota.db"
    browser = Browser(rota.web.app(f"{url}?create=false"))

    for address in ("/", "/jobs"):
        page = browser.get(address)
        assert page.status_code == 503
        assert f"This page shows {tmp_path}/rota.db , which does not exist yet." in text_of(page.text)
        assert f'hx-get="{address}"' in page.text
    assert not list(tmp_path.iterdir())

    with rota.open(url) as store:
        store.queue("mails").enqueue(1)
    assert "<b>mails</b>" in browser.get("/").text


def test_wrong_addresses_say_what_is_wrong(browser: Browser) -> None:
    for address, text in {
        "/jobs?queue=a&after=x": "after must be a whole number, not x",
        "/jobs?queue=a&state=lost": "There is no state lost",
        "/jobs?queue=a%00": "control characters",
        "/schedules?name=a": "There is no schedule a",
        "/do/explode": "There is no action “explode”",
    }.items():
        page = browser.get(address)
        assert page.status_code in (400, 404)
        assert text in text_of(page.text), address
