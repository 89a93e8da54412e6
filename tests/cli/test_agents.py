"""Inboxes, versions, step options, DAGs, reruns and backfills in the CLI. Contract: F14."""

from collections.abc import Callable
from datetime import datetime
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import rota
from support.agents import CHAT, converse, finish_article, start_chat, start_dag, start_flaky, start_spender
from support.cli import Cli, Result, Shell
from support.workflows import start_reminder, start_review


def listed(cli: Cli, *args: str) -> list[int]:
    return [job["id"] for job in cli.ok("workflows", *args, "--json").json]


def test_a_message_is_unread_until_the_job_has_gone_on(cli: Cli, store: rota.Store) -> None:
    app, result = start_chat(store, version=2)
    job = str(result.id)
    explained = cli.ok("explain", job).out
    for text in "a message in the inbox 'chat'", f"`rota signal {job} chat JSON", "0 unread messages":
        assert text in explained

    cli.ok("signal", job, "chat", '"one"', "--key", "first")
    assert "Nothing was sent" in cli.ok("signal", job, "chat", '"again"', "--key", "first").out
    cli.ok("signal", job, "chat", '"two"')
    for command in "show", "explain":
        assert {"version": 2, "unread_messages": 2}.items() <= cli.ok(command, job, "--json").json.items()
    app.drain()
    assert cli.ok("explain", job, "--json").json["unread_messages"] == 0
    names = [step["name"] for step in cli.ok("show", job, "--json").json["steps"]]
    assert names == ["2", "chat/0", "turn 0", "chat/1", "turn 1", "chat/2"]

    assert "closes the inbox 'chat' permanently" in cli.ok("signal", job, "chat/2").out
    assert "is closed" in cli("signal", job, "chat", '"late"').err
    app.drain()
    assert result.get(0) == ["one", "two"]
    assert [("one" in entry.command, entry.ids) for entry in store.audit_log()] == [(False, [result.id])] * 3


def test_no_command_leaves_a_gap_or_an_unreadable_message(cli: Cli, store: rota.Store) -> None:
    _, result = start_chat(store)
    before = store.queue("default").steps(result.id)

    for args, problem in [
        (["chat/3", '"x"', "--early"], "numbers its messages"),
        (["chat/0", '"x"'], "numbers its messages"),
        (["chat", "null"], "cannot be null"),
        (["chat"], "close the inbox permanently with"),
        (["chat", '"x"', "--early"], "leave out --early"),
        (["chat", '"x"', "--key", ""], "key"),
        (["other", '"x"', "--key", "k"], "only to a message"),
        (["other", '"x"'], "waiting for a message in 'chat'"),
    ]:
        assert problem in cli("signal", str(result.id), *args).err
    assert store.queue("default").steps(result.id) == before


def test_a_message_that_does_not_fit_is_replaced_and_keeps_its_key(cli: Cli, store: rota.Store) -> None:
    app, result = start_chat(store)
    job = str(result.id)
    cli.ok("signal", job, "chat", "5", "--key", "k")
    app.drain(raises=False)

    assert f"rota signal {job} chat/0 JSON" in cli.ok("explain", job).out
    assert "cannot be null" in cli("signal", job, "chat/0", "null").err
    assert "Replaced" in cli.ok("signal", job, "chat/0", '"five"').out
    assert "Nothing was sent" in cli.ok("signal", job, "chat", "5", "--key", "k").out
    cli.ok("signal", job, "chat", '"bye"')
    app.drain()
    assert result.get(0) == ["five"]


@pytest.mark.parametrize(
    ("options", "texts"),
    [
        ({"inbox": CHAT}, ["a job with version 2", "finish the deployment"]),
        ({"version": 2}, ["messages in its inbox", "does not declare"]),
        ({"inbox": CHAT, "version": 3, "min_version": 3}, ["still has that version's branches", "unread message"]),
        ({"inbox": CHAT, "version": 2}, ["it keeps 1 unread message", "rota redrive"]),
    ],
)
def test_code_that_cannot_finish_a_job_is_explained(
    cli: Cli, store: rota.Store, options: dict[str, Any], texts: list[str]
) -> None:
    _, result = start_chat(store, version=2)
    result.send(CHAT, "bye", key="1")
    result.send(CHAT, "wait", key="2")
    other = rota.App(store)
    other.task(converse, name="chat", **options)
    other.drain(raises=False)

    explained = " ".join(cli.ok("explain", str(result.id)).out.split())

    assert [text for text in texts if text not in explained] == []


def test_step_attempts_and_quotas_are_shown(cli: Cli, store: rota.Store) -> None:
    flaky = str(start_flaky(store).id)
    assert "ask 1/3" in cli.ok("explain", flaky).out
    assert "ask step in progress 1/3" in " ".join(cli.ok("show", flaky).out.split())

    app, result = start_spender(store)
    job = str(result.id)
    assert "waiting for the quota 'tokens:acme'" in cli.ok("show", job).out
    assert cli.ok("explain", job, "--json").json["quota"] == "tokens:acme"
    store.set_limit("tokens:acme", rate=None)
    cli.ok("run-now", job)
    app.drain()
    assert cli.ok("explain", job, "--json").json["quota"] is None


def test_a_dag_lists_every_node(cli: Cli, store: rota.Store) -> None:
    job = str(start_dag(store).id)

    nodes = cli.ok("show", job, "--json").json["dags"]["etl"]

    assert [(node["name"], node["state"], bool(node["job"])) for node in nodes] == [
        ("fails", "dead", True),
        ("orders", "done", True),
        ("slow", "scheduled", True),
        ("join", "blocked", False),
        ("mail", "not started", False),
        ("report", "blocked", False),
    ]
    shown = cli.ok("show", job).out
    assert "a DAG's nodes: 'etl/slow'\n" in shown
    assert shown.count("etl/orders") == 1


def test_workflows_are_filtered_and_paged(cli: Cli, store: rota.Store) -> None:
    review, reminder = start_review(store)[1].id, start_reminder(store)[1].id
    flaky, spender = start_flaky(store).id, start_spender(store)[1].id
    old, new, answered = (start_chat(store, version=version, queue=f"q{version}")[1] for version in (1, 2, 3))
    answered.send(CHAT, "hello", key="1")
    awaited = store.queue("default").steps(reminder)[-1].signal

    assert review in listed(cli, "--signal", "approved")
    assert reminder in listed(cli, "--signal", str(awaited))
    assert listed(cli, "--signal", "cha") == []
    assert listed(cli, "--signal", "chat") == [new.id, old.id]
    assert listed(cli, "--signal", "chat", "--limit", "1") == [new.id]
    assert listed(cli, "--signal", "chat", "--after", str(new.id)) == [old.id]
    assert f"--after {new.id}" in cli.ok("workflows", "--signal", "chat", "--limit", "1").err
    assert listed(cli, "--name", "publish") == [review]
    assert listed(cli, "q1", "q3", "--name", "chat", "--state", "waiting") == [answered.id, old.id]
    assert listed(cli, "--state", "retrying") == [flaky]
    assert listed(cli, "--uses", "version") == [answered.id, new.id]
    assert listed(cli, "--uses", "inbox", "--uses", "step-options") == [answered.id, new.id, old.id, spender, flaky]


def test_rerun(cli: Cli, store: rota.Store) -> None:
    app, result, calls = finish_article(store)
    command = ["rerun", str(result.id), "--from-step", "edit", "--queue", "default"]

    assert "It repeats step 'edit'" in cli.ok(*command, "--dry-run").out
    assert cli(*command).code != 0
    new = cli.ok(*command, "--yes", "--json").json

    assert [step.name for step in store.queue("default").steps(new) if step.kind == "step"] == calls[:3]
    app.drain()
    assert calls[4:] == ["edit"]
    assert [(entry.queue, entry.ids) for entry in store.audit_log()] == [("default", [new])]


def test_a_rerun_with_doubts_needs_force(cli: Cli, store: rota.Store) -> None:
    command = ["rerun", str(finish_article(store, is_undone=True)[1].id), "--from-step", "publish", "--yes"]

    assert "add --force" in cli(*command).err
    cli.ok(*command, "--force")


def test_a_backfill_reads_dates_in_the_schedules_zone(cli: Cli, store: rota.Store) -> None:
    app, days = rota.App(store), []
    report = app.task(lambda: days.append(rota.current_job().scheduled_at("Asia/Tokyo")), name="report")
    store.schedules.put("daily", "0 1 * * *", report.item(), tz="Asia/Tokyo", overlap="skip")
    command = ["schedules", "backfill", "daily", "--yes", "--from", "2024-03-01", "--to"]

    assert "add --allow-overlap" in cli(*command, "2024-03-03").err
    assert "the range is empty" in cli(*command, "2024-03-01", "--allow-overlap").err
    assert "no past runs" in cli.ok(*command, "2024-03-01T00:30", "--allow-overlap").out
    ids = cli.ok(*command, "2024-03-03", "--allow-overlap", "--json").json
    assert "give a new key" in cli.ok(*command, "2024-03-03", "--allow-overlap").err

    app.drain()
    assert sorted(days) == [datetime(2024, 3, day, 1, tzinfo=ZoneInfo("Asia/Tokyo")) for day in (1, 2)]
    assert [(entry.queue, entry.ids) for entry in store.audit_log()] == [("default", ids)]


def test_a_limit_is_deleted_unless_a_queue_lists_it(cli: Cli, store: rota.Store) -> None:
    for name in "tokens:acme", "listed":
        store.set_limit(name, rate="10/h")
    cli.ok("configure", "q", "--create", "--limits", "listed")

    for args in [], ["listed"], ["unknown"], ["tokens:acme", "--rate", "1/s"]:
        assert cli("limit", *args, "--delete").code != 0
    cli.ok("limit", "tokens:acme", "--delete")

    assert [limit.name for limit in store.limits()] == ["listed"]
    assert store.audit_log()[0].outcome == "Deleted limit 'tokens:acme'."


def test_a_rerun_shows_the_nodes_that_it_has_copied(cli: Cli, store: rota.Store) -> None:
    result = start_dag(store, {"a": [], "b": ["a"]}, keep_done=60)
    new = str(cli.ok("rerun", str(result.id), "--from-step", "etl/b", "--yes", "--json").json)

    assert 'etl/a done "a" etl/b not started a' in " ".join(cli.ok("show", new).out.split())


def test_a_message_is_checked_against_the_app(run_here: Callable[..., Result], shell: Shell) -> None:
    (shell.directory / "chats.py").write_text(
        "import rota\napp, chat = rota.App(), rota.Inbox('typed', int)\n"
        "talk = app.task(lambda: None, name='talk', inbox=chat)\n"
    )
    with shell.open() as store:
        job = rota.App(store).task(lambda: None, name="talk", inbox=rota.Inbox("typed", int)).enqueue().id
    command = ["--app", "chats", "signal", str(job), "typed"]

    assert "has the type int" in run_here(*command, '"text"').err
    assert run_here(*command, "5").code == 0
