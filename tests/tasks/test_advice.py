"""A new release meets an error or a warning, and its advice is followed while older jobs are waiting."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.workers import logged

DAY = 86_400


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


@pytest.fixture
def store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock) as store:
        yield store


@pytest.mark.parametrize("new_comes_first", [False, True])
def test_renaming_the_new_task_leaves_waiting_jobs_their_function(store: rota.Store, new_comes_first: bool) -> None:
    calls = []

    def mail(user: int) -> None:
        calls.append(("mail", user))

    def pay_out(user: int) -> None:
        calls.append(("payout", user))

    def deploy(new_name: str) -> rota.App:
        app, tasks = rota.App(store), [("send", mail), (new_name, pay_out)]
        for name, function in reversed(tasks) if new_comes_first else tasks:
            app.task(name=name)(function)
        return app

    rota.App(store).task(name="send")(mail).enqueue(1)
    with pytest.raises(ValueError, match="rename only the one that is not deployed yet"):
        deploy("send")
    app = deploy("payouts.send")
    app.by_name("payouts.send").enqueue(user=2)
    app.drain()

    assert calls == [("mail", 1), ("payout", 2)]


@pytest.mark.parametrize("is_paused", [False, True])
def test_renaming_the_new_schedule_keeps_a_due_run_and_a_pause(
    store: rota.Store, clock: ManualClock, is_paused: bool
) -> None:
    runs: list[str] = []

    def deploy(names: dict[str, str | None]) -> rota.App:
        app = rota.App(store)
        bill = app.task(name="bill")(lambda when: runs.append(when))
        for when, name in names.items():
            app.schedule(when, bill.item(when), name=name)
        return app

    deploy({"@daily": None}).run(burst=True)
    if is_paused:
        store.schedules.pause("bill")
    with pytest.raises(ValueError, match="rename only the one that is not deployed yet"):
        deploy({"@daily": None, "@yearly": None})
    app = deploy({"@daily": None, "@yearly": "yearly"})
    for _ in range(2):
        clock.advance(DAY)
        app.run(burst=True)

    assert runs.count("@daily") == (0 if is_paused else 2)


FINISH_FIRST = ": first let its pending and running jobs finish with ordered=False"
KEEP_SERVING = "a queue with another name, and keep serving this one"


@pytest.mark.parametrize(
    ("engine", "before", "after", "advice"),
    [
        ("sqlite", {}, {"ordered": True}, FINISH_FIRST),
        ("sqlite", {}, {"ordered": True}, "or see the guide to changing tasks"),
        ("valkey", {}, {"partitions": 4}, KEEP_SERVING),
        ("valkey", {"partitions": 4}, {"partitions": 4, "ordered": True}, KEEP_SERVING),
    ],
    indirect=["engine"],
)
def test_changing_a_busy_queue_strands_no_job(store: rota.Store, before: Any, after: Any, advice: str) -> None:
    posted: list[int] = []

    def deploy(queue: str, options: dict[str, Any]) -> tuple[rota.App, Any]:
        app = rota.App(store)
        app.queue(queue, **options)
        return app, app.task(name="post", queue=queue)(lambda entry: posted.append(entry)).using(group="account")

    old, post = deploy("ledger", before)
    post.enqueue(1)
    with pytest.raises(ValueError, match=advice):
        deploy("ledger", after)[1].enqueue(2)
    if advice == FINISH_FIRST:
        old.run(burst=True)
        new, post = deploy("ledger", after)
    else:
        new, post = deploy("entries", after)
        new.queue("ledger", **before)
    post.enqueue(2)
    new.run(burst=True)

    assert sorted(posted) == [1, 2]


def test_resending_raw_jobs_to_their_own_queue_strands_no_job(
    store: rota.Store, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    app, ran = rota.App(store), list[Any]()
    receipt = app.task(name="receipt")(lambda: ran.append("receipt"))
    receipt.using(delay=DAY).enqueue()
    store.queue().enqueue("reading")
    app.run(burst=True)
    # The log cuts long fields, so read the advice in the message.
    assert "resend such jobs to their own queue, then cancel them" in logged(caplog, "unknown_task")[0].getMessage()

    app.handler("sensors")(lambda job: ran.append(job.payload))
    for job in store.queue().jobs("pending"):
        if job.name is None:
            store.queue("sensors").enqueue(job.payload)
            store.queue().cancel(job.id)
    clock.advance(DAY)
    app.run(burst=True)

    assert sorted(ran) == ["reading", "receipt"]
    assert not store.queue().jobs("pending")


@pytest.mark.long
def test_separating_environments_strands_no_job(empty_postgres_url: str) -> None:
    """Contract: K17."""
    calls = []

    def work_and_enqueue(environment: str, **options: Any) -> None:
        with closing(rota.App(empty_postgres_url, search_path=environment, migrate=True, **options)) as app:
            mail = app.task(name="mail")(lambda sender: calls.append((sender, environment)))
            app.run(burst=True)
            mail.enqueue(environment)

    with closing(rota.App(empty_postgres_url, migrate=True)) as earlier:
        earlier.by_name("mail").enqueue(sender="production")
    with pytest.raises(ValueError, match="in the one that must keep them, and give each of the others a new schema"):
        work_and_enqueue("production")
    work_and_enqueue("staging", schema="staging_jobs")
    work_and_enqueue("production", schema="rota")

    assert calls == [("production", "production")]


@pytest.mark.parametrize("engine", ["sqlite", "postgresql"], indirect=True)
def test_leaving_the_commit_to_the_block_ends_repeated_writes(store: rota.Store) -> None:
    """Contract: X1."""
    app, is_fixed = rota.App(store), False

    @app.task(max_attempts=2, backoff=0)
    def deposit(amount: int) -> None:
        with store.transaction() as tx:
            tx.enqueue("ledger", amount)
            if not is_fixed:
                tx.connection.commit()
            rota.current_job().ack(tx=tx)

    dead = deposit.enqueue(10)
    app.drain(raises=False)
    deposit.enqueue(20)
    assert "remove the commit" in dead.record().last_error
    is_fixed = True
    app.drain()

    assert [job.payload for job in store.queue("ledger").jobs()] == [20]
