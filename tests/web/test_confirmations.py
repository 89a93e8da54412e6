"""Submitting a confirmation page agrees to the plan and the doubts that it has shown, and to no others."""

from __future__ import annotations

from typing import Any

import pytest

import rota
import rota.web

from .conftest import Client, visible_text

CHECKBOX = '<input type="checkbox" name="force" value="1">'


@pytest.fixture
def app(store: rota.Store) -> rota.App:
    return rota.App(store)


@pytest.fixture
def flow(app: rota.App) -> Any:
    @app.task(queue="mail")
    def flow(currency: str) -> None:
        rota.current_job().step("price", str, currency)
        rota.current_job().sleep("nap", 3600)

    return flow


def edit(client: Client, *ids: int, **fields: object) -> Any:
    return client.get("/actions/update", params={"queue": "mail", "id": ids, **fields})


def test_edit_shows_the_plan_for_its_values_first(store: rota.Store, client: Client, app: rota.App, flow: Any) -> None:
    """Contract: Q18."""
    sleeper = flow.enqueue("EUR").id
    app.drain()
    plain = store.queue("mail").enqueue({})

    typo = client.save(edit(client, plain, sleeper), move_to="blk")
    corrected = client.save(typo, move_to="bulk")

    assert (typo.status_code, corrected.status_code, store.get_job(plain).queue) == (200, 200, "mail")
    assert f"This leaves out job {sleeper} (a workflow" in visible_text(typo.text)
    assert "Queue 'blk' is unused" in visible_text(typo.text)
    assert client.save(corrected).status_code == 303
    assert store.get_job(plain).queue == "bulk"


def test_values_that_leave_the_plan_as_it_was_are_saved_at_once(store: rota.Store, client: Client) -> None:
    job_id = store.queue("mail").enqueue({})

    assert client.save(edit(client, job_id), priority=5).status_code == 303
    assert store.get_job(job_id).priority == 5


def test_busy_queue_does_not_keep_asking(store: rota.Store, client: Client) -> None:
    queue = store.queue("mail")
    queue.enqueue_many(range(5))
    plan = client.save(edit(client, all=1, state="pending"), move_to="bulk")
    queue.claim_one().ack()

    assert client.save(plan).status_code == 303
    assert len(store.queue("bulk").jobs()) == 4


def test_values_that_leave_out_every_job_can_be_corrected(store: rota.Store, client: Client) -> None:
    job_id = store.queue("mail").enqueue({}, group="acme")
    store.queue("mail").pause("acme")

    page = client.save(edit(client, job_id), move_to="bulk")

    assert "its group is paused" in page.text
    assert 'name="move_to" value="bulk"' in page.text


def test_doubt_about_one_job_needs_the_checkbox(store: rota.Store, client: Client, app: rota.App, flow: Any) -> None:
    """Contract: Q17."""
    job = flow.enqueue("EURO")
    app.drain()

    question = client.save(edit(client, job.id), set="currency=EUR")
    unanswered = client.save(question)

    assert CHECKBOX in question.text
    assert f"job {job.id} has finished steps" in unanswered.text
    assert job.record().payload == {"currency": "EURO"}
    assert client.save(unanswered, force=1).status_code == 303
    assert job.record().payload == {"currency": "EUR"}
    assert store.audit_log()[0].command == f"rota update mail {job.id} --set currency=VALUE --force"


def test_link_cannot_answer_a_doubt(store: rota.Store, client: Client) -> None:
    job_id = store.queue("mail").enqueue({}, unique_key="k")

    for fields in {}, {"move_to": "bulk"}:
        page = client.save(edit(client, job_id, force=1, **fields), move_to="bulk")

        assert (CHECKBOX in page.text, store.get_job(job_id).queue) == (True, "mail")


def test_checkbox_does_not_answer_a_doubt_that_came_later(client: Client, app: rota.App, flow: Any) -> None:
    job = flow.using(unique_key="k").enqueue("EURO")
    about_the_key = client.save(edit(client, job.id), move_to="bulk")
    app.drain()

    page = client.save(about_the_key, force=1, move_to="", set="currency=EUR")

    assert ("has finished steps" in page.text, CHECKBOX in page.text) == (True, True)
    assert job.record().payload == {"currency": "EURO"}


def test_checkbox_includes_only_the_doubtful_jobs_that_were_shown(client: Client, app: rota.App, flow: Any) -> None:
    """Contract: Q17."""
    jobs = [flow.enqueue("EURO")]
    app.drain()
    jobs += [flow.enqueue("EURO"), flow.using(delay=60).enqueue("EURO")]
    plan = client.save(edit(client, *(job.id for job in jobs)), set="currency=EUR")
    app.drain()

    assert client.save(plan, force=1).status_code == 303
    assert [job.record().payload["currency"] for job in jobs] == ["EUR", "EURO", "EUR"]


@pytest.mark.parametrize(("answer", "moved"), [({}, 1), ({"force": 1}, 2)])
def test_bulk_move_takes_the_holders_of_keys_only_with_the_checkbox(
    store: rota.Store, client: Client, answer: dict[str, int], moved: int
) -> None:
    """Contract: Q18."""
    _, holder = store.queue("mail").enqueue_many([1, rota.JobSpec(2, unique_key="k")])

    plan = client.save(edit(client, all=1, state="pending"), move_to="bulk")

    assert f"This leaves out job {holder} (holds a unique key" in visible_text(plan.text)
    assert "Go ahead anyway, and move 2 pending jobs" in visible_text(plan.text)
    assert client.save(plan, **answer).status_code == 303
    assert len(store.queue("bulk").jobs()) == moved


def test_plan_that_needs_the_checkbox_for_every_job_names_an_unused_queue(store: rota.Store, client: Client) -> None:
    store.queue("mail").enqueue({}, unique_key="k")

    plan = client.save(edit(client, all=1, state="pending"), move_to="blk")

    assert ("Queue 'blk' is unused" in visible_text(plan.text), CHECKBOX in plan.text) == (True, True)


def test_holder_of_a_key_follows_its_task_without_a_doubt(store: rota.Store, app: rota.App) -> None:
    """Contract: Q18."""
    job = app.task(name="send", queue="bulk")(lambda: None).using(queue="mail", unique_key="k").enqueue()
    client = Client(rota.web.app(app, authorize=lambda request, action: True))

    assert client.save(edit(client, job.id, move_to="bulk")).status_code == 303
    assert store.get_job(job.id).queue == "bulk"


def test_retry_shows_its_own_plan_too(store: rota.Store, client: Client) -> None:
    queue = store.queue("mail")
    job_id = queue.enqueue({}, unique_key="k")
    queue.claim_one().fail("broken")
    queue.enqueue({}, unique_key="k")

    assert "will lose a unique key" in edit(client, job_id, retry=1).text
