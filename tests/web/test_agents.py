"""Inboxes, versions, step options, DAGs, reruns and backfills in the dashboard. Contract: F14, W6."""

from collections.abc import Callable
from unittest import mock

import pytest

import rota
from support.agents import CHAT, finish_article, start_chat, start_dag, start_flaky, start_spender

from .conftest import Client, visible_text


def test_a_form_sends_one_message_however_often_it_is_submitted(client: Client, store: rota.Store) -> None:
    app, result = start_chat(store, version=2)
    url = f"/jobs/{result.id}"
    page = client.get(client.link(url, "Send message"))

    for invalid in "", "hello", "null", "5":
        assert client.save(page, value=invalid).status_code == 400
    for form in page, page, client.get(client.link(url, "Send message")):
        assert client.save(form, value='"hello"').status_code == 303

    for text in "2 unread messages", "Version 2":
        assert text in client.text(url)
    app.drain()
    closing = client.get(client.link(url, "Close inbox"))
    assert "permanently" in closing.text
    client.save(closing)
    assert client.link(url, "Send message") is None
    app.drain()
    assert result.get(0) == ["hello", "hello"]
    assert [entry.command.count("hello") for entry in store.audit_log()] == [0] * 3


@pytest.mark.parametrize("count", [10, 11])
def test_a_backlog_does_not_hide_the_steps(make_client: Callable[..., Client], store: rota.Store, count: int) -> None:
    app, result = start_chat(store)
    result.send(CHAT, "secret", key="first")
    app.drain()
    for number in range(count):
        result.send(CHAT, "secret", key=str(number))

    page = make_client(redact=lambda job: None).text(f"/jobs/{result.id}")

    for text in f"{count} unread messages", "chat/0 Read", "turn 0", "chat/10":
        assert text in page
    for text in "chat/11", "secret", "Send message":
        assert text not in page
    assert ("lists the others" in page) == (count > 10)


def test_attempts_and_quotas_are_shown(client: Client, store: rota.Store) -> None:
    assert "ask In progress Step · Attempts 1/3" in client.text(f"/jobs/{start_flaky(store).id}")
    assert "Waiting for quota tokens:acme" in client.text(f"/jobs/{start_spender(store)[1].id}")


def test_node_names_stay_text(client: Client, store: rota.Store) -> None:
    page = client.get(f"/jobs/{start_dag(store, {'slow': [], '"><b>x': ['slow']}).id}").text

    assert "<b>" not in page
    assert '"><b>x Not started' in visible_text(page)


@pytest.mark.parametrize("edges", [2_000, 2_001])
def test_a_dense_dag_has_no_edges(client: Client, store: rota.Store, edges: int) -> None:
    middle = [f"m{number}" for number in range(40)]
    after = {"slow": [], **dict.fromkeys(middle, ["slow"]), **{f"n{number}": middle for number in range(49)}}  # noqa: RUF024
    after["last"] = middle[: edges - 2_000]

    assert ("too many dependencies" in client.text(f"/jobs/{start_dag(store, after).id}")) == (edges > 2_000)


def test_a_page_reads_each_node_about_once(client: Client, store: rota.Store) -> None:
    app = rota.App(store)
    item = app.task(lambda: None, name="node").using(delay=3600).item()
    result = app.task(
        lambda: rota.current_job().dag("wide", dict.fromkeys(map(str, range(40)), item), after={}), name="dag"
    ).enqueue()
    app.drain()
    engine = type(store.queue("default").context.engine)

    with mock.patch.object(engine, "list_jobs", autospec=True, side_effect=engine.list_jobs) as reads:
        page = client.text(f"/jobs/{result.id}")

    assert "' and others" in page
    assert 40 <= reads.call_count <= 45


def test_a_rerun_needs_its_doubts_answered(client: Client, store: rota.Store) -> None:
    _, result, _ = finish_article(store, is_undone=True)
    assert client.link(f"/jobs/{result.id}", "Rerun from here")
    page = client.get(
        "/actions/rerun", params={"queue": "default", "id": result.id, "from_step": "publish", "force": 1}
    )

    assert client.save(page).status_code == 400
    assert client.save(page, force="1").status_code == 303

    (new,) = store.queue("default").jobs("pending")
    assert [entry.ids for entry in store.audit_log()] == [[new.id]]


def test_a_backfill_shows_its_plan_first(client: Client, store: rota.Store) -> None:
    store.schedules.put("daily", "0 1 * * *", rota.App(store).task(lambda: None, name="report").item(), overlap="skip")
    form = client.get(client.link("/schedules/detail?name=daily", "Backfill"))
    dates = {"from": "2023-03-01", "to": "2023-03-04"}

    for invalid in {}, {"from": "2023-03-01"}, dates | {"to": "soon"}, dates | {"priority": "high"}:
        assert client.save(form, **invalid).status_code == 400
    refusal = client.save(form, **dates)
    assert "Let the runs overlap" in refusal.text
    review = client.save(refusal, **{"allow-overlap": "1"})
    assert "Enqueue up to 3 runs" in review.text
    assert store.queue("default").jobs() == []

    assert [client.save(review).status_code for _ in range(2)] == [303, 303]
    assert [len(entry.ids) for entry in store.audit_log()] == [len(store.queue("default").jobs())] == [3]


@pytest.mark.parametrize("action", ["rerun", "backfill", "signal"])
def test_each_form_needs_its_permission(make_client: Callable[..., Client], store: rota.Store, action: str) -> None:
    store.schedules.put("daily", 60, rota.App(store).task(lambda: None, name="report").item())
    url, label = {
        "rerun": (f"/jobs/{finish_article(store)[1].id}", "Rerun from here"),
        "backfill": ("/schedules/detail?name=daily", "Backfill"),
        "signal": (f"/jobs/{start_chat(store)[1].id}", "Send message"),
    }[action]
    allowed = make_client(authorize=lambda request, name: name in ("read", action))
    denied = make_client(authorize=lambda request, name: name != action)

    assert denied.link(url, label) is None
    assert denied.save(allowed.get(allowed.link(url, label))).status_code == 403
