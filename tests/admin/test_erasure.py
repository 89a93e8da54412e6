"""Erasing a tenant leaves nothing of it in the store, and nothing of the others is lost."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import rota
from rota.cli import main
from rota.client._sync import deletion
from rota.testing import ManualClock

from .conftest import Operator, Request

HOUR = 3_600
ERASE = Request("purge --group acme --erase", "purge", {"group": "acme", "erase": 1})


def fill(store: rota.Store, tenant: str, secret: str) -> None:
    """Give a tenant one of everything. Nothing of it is running afterwards."""
    app = rota.App(store)

    @app.task(name="leaf", queue="leaves", keep_done=HOUR)
    def leaf(text: str, fails: bool = False) -> str:
        rota.current_job().emit(text)
        if fails:
            raise rota.Fail(text)
        return text

    @app.task(name="branch", queue="branches")
    def branch(text: str) -> None:
        rota.current_job().gather("leaves", [leaf.item(text), leaf.item(text, True), leaf.using(delay=HOUR).item(text)])

    @app.task(name="root", queue="roots")
    def root(text: str, fails: bool) -> None:
        job = rota.current_job()
        job.step("remember", lambda: text)
        job.gather("branches", [leaf.item(text, True) if fails else branch.item(text)])

    @app.task(name="unkept", queue="leaves", keep_done=0)
    def unkept(text: str) -> None:
        rota.current_job().step("remember", lambda: text)

    for fails in False, True:
        root.using(group=tenant).enqueue(secret, fails)
    leaf.using(group=tenant).enqueue(secret)
    unkept.using(group=tenant).enqueue(secret)
    app.drain(raises=False)

    # This queue ends up with no jobs and no options, so it is not listed.
    drained = store.queue(f"drained {len(secret)}")
    drained.enqueue(secret, group=tenant, unique_key=f"{tenant}:report", unique_for=HOUR)
    drained.claim_one().ack()
    drained.pause(tenant, until=store.now() + 1)

    queue = store.queue("mail", rate_per_group="5/h burst 5", on_dead="pause", keep_done=HOUR)
    for number, settle in enumerate(["ack", "retry", "fail"]):
        queue.enqueue(secret, group=tenant, unique_key=f"{tenant}:{number}", unique_for=HOUR, backoff=10 * HOUR)
        getattr(queue.claim_one(), settle)(secret)
    queue.enqueue(secret, group=tenant, headers={"tenant": tenant}, expires=HOUR)
    queue.enqueue(secret, group=tenant, delay=HOUR, unique_key=f"{tenant}:later", unique_until="start")
    callback = rota.JobSpec(secret, group=tenant, queue=f"callbacks {len(secret)}")
    queue.start_batch([rota.JobSpec(secret, group=tenant)], then=callback, when="settled")
    queue.start_batch([rota.JobSpec("shared", delay=HOUR)], then=callback)
    store.schedules.put(f"{tenant} digest", HOUR, rota.JobSpec(secret, group=tenant, queue="mail"))
    for name in "mail", "only an override":
        store.configure(name, group=tenant, max_running=3)
    store.transport("events").publish(tenant, secret)


def raw_dump(url: str, store: rota.Store) -> str:
    """Return the contents of every table or key, apart from the audit log."""
    engine: Any = store.session.engine
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(url.partition(":///")[2].partition("?")[0])) as connection:
            return "\n".join(line for line in connection.iterdump() if '"rota_audit_log"' not in line)
    if url.startswith("postgres"):
        with store.transaction() as tx:
            query = "SELECT tablename FROM pg_tables WHERE schemaname = %s AND tablename <> 'audit_log'"
            tables = tx.connection.execute(query, [engine.schema]).fetchall()
            select = f'SELECT t::text FROM "{engine.schema}".{{}} t'
            return "\n".join(
                f"{name}: {row}" for (name,) in tables for row in tx.connection.execute(select.format(name))
            )
    import redis

    with redis.Redis.from_url(url.partition("?")[0].replace("valkey", "redis", 1)) as client:
        read = {b"hash": client.hgetall, b"string": client.get, b"zset": lambda key: client.zrange(key, 0, -1)}
        keys = [key for key in client.scan_iter(f"{engine.keyspace.namespace}*") if b"audit_log" not in key]
        return "\n".join(f"{key}: {read[client.type(key)](key)}" for key in keys)


def contents(store: rota.Store) -> list[Any]:
    queues = [store.queue(name) for name in store.queues()]
    jobs = [(job, queue.steps(job.id)) for queue in queues for job in queue.jobs() if job.payload != "shared"]
    return [jobs, [(group.name, group.paused) for queue in queues for group in queue.groups()], store.schedules.list()]


@pytest.mark.parametrize(
    "engine", ["sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("memory", "postgresql", "valkey"))]
)
def test_nothing_of_a_tenant_is_left(
    store: rota.Store, url: str, engine: str, clock: ManualClock, operator: Operator, tmp_path: Path
) -> None:
    """Contract: Q20."""
    fill(store, "globex", "kept")
    clock.advance(2)
    others = contents(store)
    fill(store, "acme", "classified")
    clock.advance(2)

    report = operator(ERASE)

    assert "rase group 'acme' from every queue, with 10 jobs" in (report.confirmation or "")
    assert "Erased group 'acme': 10 jobs, 5 child jobs, 1 schedule. Left: the audit log;" in report.message
    assert contents(store) == others
    assert store.queue("drained 4").find_key("globex:report") is not None
    assert store.queue("drained 10").find_key("acme:report") is None
    assert all("acme --erase" in entry.command for entry in store.audit_log())
    assert sum(len(entry.ids) for entry in store.audit_log()) == 15
    if engine != "memory":
        assert main(["export", str(tmp_path / "export.jsonl"), "--url", url]) == 0
        exported = [line for line in (tmp_path / "export.jsonl").read_text().splitlines() if '"audit"' not in line]
        for lines in exported, raw_dump(url, store).splitlines():
            assert all(any(text in line for line in lines) for text in ("globex", "kept"))
            assert [line for line in lines if "acme" in line or "classified" in line] == []


@pytest.mark.parametrize("error", [rota.OutcomeUnknown, rota.EngineUnavailable])
def test_interrupted_erasure_asks_to_be_repeated(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch, error: type[Exception]
) -> None:
    queue = store.queue("mail")
    job_id = queue.enqueue({}, group="acme")

    with monkeypatch.context() as patch:
        patch.setattr(deletion, "delete_jobs", Mock(side_effect=error("the connection broke")))
        with pytest.raises(rota.OutcomeUnknown, match="may stay paused until you repeat it"):
            store.erase_group("acme")

    assert queue.claim_one() is None
    assert store.erase_group("acme").ids == [job_id]


def test_running_jobs_and_names_outside_the_group_are_reported(store: rota.Store, clock: ManualClock) -> None:
    """Contract: Q20."""
    queue = store.queue("mail")
    abandoned = queue.enqueue(1, group="acme", visibility=1)
    running = queue.enqueue(2, group="acme", unique_key="key")
    _, job = queue.claim_batch("worker", 2)
    queue.start_batch([3], then=rota.JobSpec(4), name="import-acme")
    store.schedules.put("acme:daily", HOUR, rota.JobSpec(5))
    store.schedules.put("acmeplus", HOUR, rota.JobSpec(5))
    store.schedules.put("declared", HOUR, rota.JobSpec(6, group="acme"), declared=True)
    clock.advance(2)

    result = store.erase_group("acme")

    assert (result.ids, result.remaining, result.schedules) == ([abandoned, running], [running], ["declared"])
    expected = ["1 deleted job", "pause", "'declared'", "it: 'acme:daily'", "'import-acme'", "audit log", "backups"]
    for sentence, text in zip(result.left, expected, strict=True):
        assert text in sentence
    assert "acmeplus" not in str(result.left)
    assert queue.find_key("key") is None
    assert not job.retry("failed")
    late = queue.enqueue(7, group="acme")
    assert queue.explain(late).kind == "group_paused"
    result = store.erase_group("acme")
    assert (result.ids, result.remaining, queue.groups(paused=True)) == ([late], [], [])


@pytest.mark.parametrize("engine", ["memory"])
@pytest.mark.parametrize(("option", "field"), [("mail", "queue"), ("--state dead", "state"), ("--name dead", "name")])
def test_erasing_takes_no_other_filter(store: rota.Store, operator: Operator, option: str, field: str) -> None:
    store.queue("mail").enqueue(1, group="acme")

    report = operator(Request(f"{ERASE.command} {option}", "purge", ERASE.fields | {field: "dead"}))

    assert "no queue" in report.message
    assert store.queue("mail").stats().pending == 1


@pytest.mark.parametrize("engine", ["memory"])
def test_a_group_is_paused_and_resumed_in_every_queue(store: rota.Store, operator: Operator) -> None:
    store.queue("a").enqueue(1, group="acme")
    other = store.queue("b").enqueue(2, group="globex")

    report = operator(Request("pause --group acme", "pause", {"group": "acme"}))
    store.queue("b").enqueue(3, group="acme")

    assert "Paused group 'acme' in queues 'a', 'b'." in report.message
    assert [job.id for name in "ab" for job in store.queue(name).claim_batch("worker", 9)] == [other]
    assert "Resumed group 'acme' in" in operator(Request("resume --group acme", "resume", {"group": "acme"})).message
    assert [job.payload for name in "ab" for job in store.queue(name).claim_batch("worker", 9)] == [1, 3]
    assert len(store.audit_log()) == 2


def test_the_api_pauses_and_resumes_a_group_in_every_queue(store: rota.Store) -> None:
    queues = [store.queue(name) for name in "ab"]
    for queue in queues:
        queue.enqueue_many([rota.JobSpec(1, group="acme"), rota.JobSpec(2, group="globex")])

    assert [store.pause(group="acme") for _ in range(2)] == [True, False]
    assert [job.group for queue in queues for job in queue.claim_batch("worker", 9)] == ["globex"] * 2
    assert [store.resume(group="acme") for _ in range(2)] == [True, False]
    assert [job.group for queue in queues for job in queue.claim_batch("worker", 9)] == ["acme"] * 2
