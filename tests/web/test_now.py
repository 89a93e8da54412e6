"""The page that shows what needs attention."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota.testing import ManualClock

from .conftest import report


@pytest.fixture
def look(visit: Callable[..., Any]) -> Callable[[], str]:
    """Return a function that returns the page as it is now."""
    return lambda: str(visit().get("/").text)


def test_without_jobs_it_shows_how_to_begin(look: Callable[[], str]) -> None:
    text = look()

    assert "<title>No jobs yet" in text
    assert "rota run shop" in text
    assert "rota.App(&#34;memory://&#34;)" in text or 'rota.App("memory://")' in text


def test_a_queue_whose_jobs_are_gone_is_still_there(look: Callable[[], str], store: rota.Store) -> None:
    report(store, "mails", done=120)

    text = look()

    assert "<title>Everything runs" in text
    assert "<b>mails</b>" in text
    assert "120 jobs done" in text
    assert "1 on 1 host" in text


def test_busy_queue_is_listed_while_it_is_empty(visit: Callable[..., Any], store: rota.Store) -> None:
    report(store, "mails", done=120)

    assert "mails" in visit().get("/jobs").text


def test_without_a_worker_no_queue_gets_empty(look: Callable[[], str], store: rota.Store, clock: ManualClock) -> None:
    report(store, "mails", done=120)
    store.queue("mails").enqueue(1)
    assert ">1 s<" in look()

    clock.advance(31)

    text = look()
    assert "How to start one" in text
    assert ">31 s<" in text
    assert ">1 s<" not in text


def test_problems_are_in_the_title_and_link_to_their_page(
    look: Callable[[], str], store: rota.Store, clock: ManualClock
) -> None:
    orders = store.queue("orders", ordered=True, on_dead="pause", max_attempts=1)
    orders.enqueue_many([rota.JobSpec(number, group="ada & co") for number in range(3)])
    orders.claim_one().fail("CardRefused: no money")
    clock.advance(60)

    text = look()

    assert "<title>3 need attention" in text
    assert "1 job died in the last hour" in text
    assert "<code>CardRefused</code> in <code>orders</code>" in text
    assert "Group ada &amp; co of orders is paused" in text
    assert "2 jobs wait behind it" in text
    assert 'href="/jobs?queue=orders&amp;group=ada%20%26%20co"' in text


def test_of_many_queues_those_with_the_oldest_jobs_are_shown(
    look: Callable[[], str], store: rota.Store, clock: ManualClock
) -> None:
    store.queue("z old").enqueue(1)
    clock.advance(100)
    for number in range(101):
        store.queue(f"queue {number:03}").enqueue(1)

    text = look()

    assert "<b>z old</b>" in text
    assert text.count("<b>queue ") == 99
    assert "2 other queues" in text


def test_a_task_that_no_worker_has_needs_attention(look: Callable[[], str], store: rota.Store) -> None:
    report(store, "mails", unknown=[("mails", "shop.refund")])

    text = look()

    assert "Workers do not have the task shop.refund" in text
    assert 'href="/jobs?queue=mails&amp;name=shop.refund"' in text


def test_deaths_are_forgotten_after_an_hour_and_after_a_redrive(
    look: Callable[[], str], store: rota.Store, clock: ManualClock
) -> None:
    mails = store.queue("mails", max_attempts=1, visibility=4_000)
    mails.enqueue_many([1, 2])
    first, second = mails.claim_batch("blue-1", 2)
    first.fail("timeout")
    clock.advance(3_000)
    second.fail("timeout")

    assert "2 jobs died in the last hour" in look()
    clock.advance(601)
    assert "1 job died in the last hour" in look()
    mails.redrive([second.id])
    assert "died in the last hour" not in look()


def test_queues_with_problems_come_first_and_the_others_keep_their_places(
    look: Callable[[], str], store: rota.Store, clock: ManualClock
) -> None:
    for name in ("b", "c", "a"):
        store.queue(name).enqueue(1)
        clock.advance(1)
        report(store, name)
    clock.advance(20)
    store.queue("d").enqueue(1)
    store.queue("d").pause()

    text = look()

    places = [text.index(f"<b>{name}</b>") for name in "dabc"]
    assert places == sorted(places)
