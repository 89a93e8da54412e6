"""The workflow list, and workflows on the job page. Contract: F14."""

import re
from collections.abc import Callable

import pytest

import rota
from rota.testing import ManualClock
from support.workflows import refuse, start_polling, start_reminder, start_review, start_sagas

from .conftest import Client


def test_timeline_links_parent_and_children(client: Client, store: rota.Store) -> None:
    _, result = start_review(store)
    page = client.text(f"/jobs/{result.id}")

    for text in ("probe Done", "[720, 1080]", "2 done, 0 failed", "approved Waiting", "Send signal"):
        assert text in page
    child, _ = client.job_ids(client.link(f"/jobs/{result.id}", "Children in default"))
    assert f"Parent #{result.id}" in client.text(f"/jobs/{child}")


def test_values_and_buttons_can_be_hidden(make_client: Callable[..., Client], store: rota.Store) -> None:
    _, result = start_review(store)
    client = make_client(redact=lambda job: None, authorize=lambda request, action: action != "signal")

    page = client.text(f"/jobs/{result.id}")

    assert "probe" in page
    assert "1080" not in page
    assert "Send signal" not in page


@pytest.mark.parametrize(("fields", "received"), [({"value": "false"}, False), ({"end": "1"}, None)])
def test_signal_action(client: Client, store: rota.Store, fields: dict[str, str], received: bool | None) -> None:
    app, result = start_review(store)
    target = {"queue": "default", "id": result.id, "name": "approved"}
    for invalid in ("", "yes", "NaN"):
        assert client.submit("/actions/signal", **target, value=invalid).status_code == 400

    assert f"rota signal {result.id} approved" in client.perform("signal", **target, **fields)
    assert "is not waiting for" in client.submit("/actions/signal", **target, **fields).text
    app.drain()

    assert result.get(0) is received


def test_the_list_shows_waits_and_errors(client: Client, store: rota.Store) -> None:
    assert "No unfinished workflows" in client.text("/workflows")
    _, review = start_review(store)
    sagas = start_sagas(store)

    page = client.text("/workflows")

    for text in (
        "Waiting for the signal 'approved' in 3d",
        "Sleeping at 'card declined' in 2d",
        "ConnectionError: card",
    ):
        assert text in page
    for state, expected in {"waiting": [sagas["waiting"], review.id], "dead": [sagas["dead"]]}.items():
        assert re.findall(r"#(\d+)", client.text(f"/workflows?state={state}")) == list(map(str, expected))
    assert "No running workflows" in client.text("/workflows?state=running")
    for job_id in sagas.values():
        assert "card declined Failed" in client.text(f"/jobs/{job_id}")


@pytest.mark.parametrize("selector", ["id", "cause", "all"])
def test_delete_warns_that_it_covers_unfinished_children(
    client: Client, store: rota.Store, clock: ManualClock, selector: str
) -> None:
    app = rota.App(store)

    @app.task(queue="children")
    def child() -> None:
        raise rota.Fail("declined")

    app.task(name="parent")(lambda: rota.current_job().gather("all", [child.item()])).enqueue()
    app.drain(raises=False)
    store.queue("children").redrive(where=rota.DeadLetterFilter())  # The dead workflow now has a pending child.
    (dead,) = store.queue("default").dead_letters()
    value = {"id": dead.id, "cause": dead.cause, "all": 1}[selector]
    form = {"queue": "default", "state": "dead", "as_of": clock.now(), selector: value}

    assert "This also deletes 1 child job (1 pending)." in client.get("/actions/purge", params=form).text
    assert store.queue("children").stats().pending == 1
    client.perform("purge", **form)
    assert store.queue("children").jobs() == []


def test_a_dead_workflow_can_be_cancelled(client: Client, store: rota.Store) -> None:
    dead = start_sagas(store)["dead"]
    assert "Cancel and clean up" in client.text(f"/jobs/{dead}")

    assert f"Cancelled job {dead}" in client.perform("cancel", queue="sagas", id=dead, state="dead")

    assert [step.state for step in store.queue("sagas").steps(dead) if step.kind == "cancellation"] == ["in progress"]
    assert "Cancel and clean up" not in client.text(f"/jobs/{dead}")


def test_a_sleep_offers_to_send_its_signal(client: Client, store: rota.Store) -> None:
    app, result = start_reminder(store)
    path = f"/jobs/{result.id}"
    assert "Sleeping at 'week' and waiting for the signal 'paid'" in client.text("/workflows")
    assert "Waiting for the signal paid" in client.text(path)
    assert "name=paid" in client.link(path, "Send signal")

    client.perform("signal", queue="default", id=result.id, name="paid", value="true")
    app.drain()

    assert "Ended by the signal paid" in client.text(path)


def run_quote(store: rota.Store, kind: type, *, signal: type = bool) -> None:
    """Run a release in which the step "quote" has prices of this type."""
    app = rota.App(store)

    def quote() -> dict[str, kind]:
        return {"ada@example.com": "free"}

    @app.task(name="order")
    def order() -> None:
        rota.current_job().step("quote", quote)
        rota.current_job().receive(rota.Signal("accepted", signal), timeout=86_400)

    app.drain(raises=False)


@pytest.fixture
def order(store: rota.Store) -> int:
    """The ID of a workflow that has stored its quote, and been sent its signal."""
    job_id = store.queue().enqueue({}, name="order", max_attempts=1)
    run_quote(store, str)
    store.queue().signal(job_id, "accepted", True)
    return job_id


def test_the_page_names_a_value_that_does_not_fit(make_client: Callable[..., Client], store: rota.Store, order) -> None:
    run_quote(store, int)

    clients = (make_client(authorize=lambda request, action: True, redact=hide) for hide in (None, lambda job: None))
    page, redacted = (client.text(f"/jobs/{order}") for client in clients)

    for text in "cannot read this job's stored step 'quote'", "Mark as done", "Run again from here", "Run now":
        assert (text in page, text in redacted) == (True, True), text
    assert ("ada@example.com" in page, "ada@example.com" in redacted) == (True, False)


def test_a_value_that_has_killed_its_job_can_be_marked_again(client: Client, store: rota.Store, order: int) -> None:
    for value, state in ('"cheap"', "dead"), ("{}", None):
        run_quote(store, int)
        assert "Mark as done" in client.text(f"/jobs/{order}")
        client.perform("repair", queue="default", id=order, step="quote", value=value)
        run_quote(store, int)
        assert getattr(store.get_job(order), "state", None) == state


def test_only_a_signal_that_does_not_fit_can_be_replaced(client: Client, store: rota.Store, order: int) -> None:
    assert "Replace value" not in client.text(f"/jobs/{order}")
    run_quote(store, str, signal=list[str])

    page = client.text(f"/jobs/{order}")

    assert ("Replace value" in page, "Mark as done" in page) == (True, False)


def test_every_step_of_a_long_timeline_can_be_reached(client: Client, store: rota.Store) -> None:
    app = rota.App(store)

    @app.task
    def long() -> None:
        for number in range(450):
            rota.current_job().step(f"n{number}", int if number < 449 else refuse)

    def repairs(url: str) -> list[int]:
        return [int(number) for number in re.findall(r"from_step=step%3An(\d+)", client.get(url).text)]

    urls = [f"/jobs/{long.enqueue().id}"]
    app.drain(raises=False)
    while earlier := client.link(urls[0], "Earlier steps"):
        urls.insert(0, earlier)

    assert [number for url in urls for number in repairs(url)] == list(range(450))
    assert "Steps 1 to 50 of 450" in client.text(urls[0])
    later = [client.link(url, "Later steps") for url in urls]
    assert [url and repairs(url) for url in later] == [*map(repairs, urls[1:]), None]


def test_the_wait_of_a_loop_can_be_ended(client: Client, store: rota.Store) -> None:
    app, result, rounds = start_polling(store)

    client.save(client.get(client.link(f"/jobs/{result.id}", "End wait")))

    assert "End wait" not in client.text(f"/jobs/{result.id}")
    app.drain()
    assert rounds == [0, 1]
