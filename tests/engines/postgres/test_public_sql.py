"""The SQL function `rota.enqueue`. Contract: X9."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import product
from typing import Any

import psycopg
import pytest
from psycopg import sql
from psycopg.types.json import Jsonb

import rota
from rota.model.checkpoints import ORDERED_HEADER, PARENT_HEADER
from rota.model.rules import BATCH_HEADER, BINDINGS_QUEUE
from rota.model.schedules import FIRE_TIME_HEADER

TRIGGER = """
CREATE TEMP TABLE pages (id integer PRIMARY KEY, version integer DEFAULT 0);
CREATE FUNCTION pg_temp.reindex() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM rota.enqueue('reindex', jsonb_build_object('id', NEW.id), unique_key => 'page:' || NEW.id);
    RETURN NULL;
END $$;
CREATE TRIGGER reindex AFTER INSERT OR UPDATE ON pages FOR EACH ROW EXECUTE FUNCTION pg_temp.reindex();
"""


@pytest.fixture
def store(postgres_url: str) -> Iterator[rota.Store]:
    with rota.open(postgres_url) as store:
        yield store


@pytest.fixture
def db(postgres_url: str) -> Iterator[psycopg.Connection[Any]]:
    with psycopg.connect(postgres_url, autocommit=True) as connection:
        yield connection


def enqueue(db: psycopg.Connection[Any], **arguments: Any) -> int:
    arguments = {"task": "mail"} | arguments
    named = sql.SQL(", ").join(sql.SQL("{} => %s").format(sql.Identifier(name)) for name in arguments)
    values = [Jsonb(value) if isinstance(value, dict | list) else value for value in arguments.values()]
    return int(db.execute(sql.SQL("SELECT rota.enqueue({})").format(named), values).fetchall()[0][0])


def test_trigger_commits_with_its_rows_and_coalesces_updates(store: rota.Store, db: psycopg.Connection[Any]) -> None:
    db.execute(TRIGGER)
    with db.transaction(force_rollback=True):
        db.execute("INSERT INTO pages VALUES (1)")
    assert store.queue().jobs() == []

    db.execute("INSERT INTO pages VALUES (2)")
    for _ in range(100):
        db.execute("UPDATE pages SET version = version + 1")

    assert [(job.name, job.payload) for job in store.queue().claim_batch(n=10)] == [("reindex", {"id": 2})]


@pytest.mark.parametrize("rows", [100, pytest.param(5_000, marks=pytest.mark.long)])
def test_keyed_rows_use_one_transaction_id(store: rota.Store, db: psycopg.Connection[Any], rows: int) -> None:
    db.execute(TRIGGER)
    db.execute("INSERT INTO pages SELECT generate_series(1, %s)", [rows])

    assert db.execute("SELECT count(*), count(DISTINCT xmin::text) FROM rota.jobs").fetchall() == [(rows, 1)]


HOUR = timedelta(hours=1)
OPTIONS = {
    "group": "acme",
    "run_at": datetime(2100, 1, 1, tzinfo=UTC),
    "priority": -5,
    "unique_key": "invoice",
    "unique_until": "start",
    "headers": {"request": "é"},
}
STORED = {"max_attempts": None, "backoff": HOUR / 2, "keep_done": HOUR, "keep_dead": 2 * HOUR}


@pytest.mark.parametrize(("stored", "options"), [({}, {}), (STORED, OPTIONS)], ids=["defaults", "options"])
def test_job_is_the_same_as_from_python(
    store: rota.Store, db: psycopg.Connection[Any], stored: dict[str, Any], options: dict[str, Any]
) -> None:
    # SQL spells unlimited attempts as NULL.
    in_python = {name: math.inf if value is None else value for name, value in stored.items()}
    expected = rota.App(store).by_name("mail", **in_python).using(**options).enqueue(to=["ada", 1.5]).record()
    store.queue().purge()
    job = store.queue().get_job(enqueue(db, arguments={"to": ["ada", 1.5]}, **stored, **options))

    assert job is not None
    assert expected is not None
    times = {"enqueued_at": job.enqueued_at, "run_at": options["run_at"].timestamp() if options else job.enqueued_at}
    assert job == replace(expected, id=job.id, **times)


@pytest.mark.parametrize(
    ("queue", "given", "limit"),
    [("jobs", {}, 1), ("jobs", {"max_attempts": 3}, 3), ("events", {}, 1), ("unlimited", {}, 1)],
)
def test_the_tasks_lower_limit_replaces_only_the_default(
    store: rota.Store, db: psycopg.Connection[Any], queue: str, given: dict[str, int], limit: int
) -> None:
    for name, attempts in ("events", 5), ("unlimited", None):
        store.transport(name, max_attempts=attempts).publish("other", {})
        store.queue(name).purge()
    app, seen = rota.App(store), []
    app.task(name="mail", queue=queue, max_attempts=1)(lambda: seen.append(rota.current_job().max_attempts))

    enqueue(db, queue=queue, group="acme", headers={"request": "1"}, **given)
    app.drain()

    assert seen == [limit]


def test_conflicts(store: rota.Store, db: psycopg.Connection[Any]) -> None:
    first = enqueue(db, unique_key="k", delay=HOUR, expires=2 * HOUR)
    with pytest.raises(psycopg.errors.UniqueViolation, match=f"job {first} .* 'k'"):
        enqueue(db, unique_key="k", on_conflict="raise")

    assert enqueue(db, unique_key="k", on_conflict="replace", arguments={"new": True}, expires=HOUR) == first
    job = store.queue().claim_one()
    assert job is not None
    assert (job.payload, job.expires_at) == ({"new": True}, pytest.approx(job.run_at + 3_600, abs=1e-3))


@pytest.mark.parametrize("key", ["42", "-1.5", "0b9a3c1e-5d52-4e7b-9c41-2f6a8d7e1b30"])
def test_a_bare_id_is_not_shared_with_another_task(store: rota.Store, db: psycopg.Connection[Any], key: str) -> None:
    store.queue().enqueue({}, name="another", unique_key=key)
    shared = store.queue().enqueue({}, name="another", unique_key=f"sync:{key}")

    assert enqueue(db, unique_key=f"sync:{key}") == shared
    with pytest.raises(psycopg.errors.UniqueViolation, match="another task"):
        enqueue(db, unique_key=key)


def test_key_is_held_as_from_python(store: rota.Store, db: psycopg.Connection[Any]) -> None:
    def holds_key(call: Callable[..., object], source: str, options: dict[str, Any]) -> bool | None:
        try:
            call(unique_key=f"{source} {options}", **options)
        except ValueError, psycopg.errors.InvalidParameterValue:
            return None
        job = store.queue().claim_one()
        assert job is not None
        return store.queue().find_key(f"{source} {options}") == job.id

    for until, period, mode in product([None, "start", "finish", "end"], [None, HOUR], ["return", "replace"]):
        options = {"unique_until": until, "unique_for": period, "on_conflict": mode}
        in_python = holds_key(partial(store.queue().enqueue, None), "python", options)
        assert holds_key(partial(enqueue, db), "sql", options) == in_python, options


@pytest.mark.parametrize("options", [{"delay": HOUR}, {"run_at": OPTIONS["run_at"]}], ids=["delay", "run_at"])
def test_job_that_can_never_run_is_refused(db: psycopg.Connection[Any], options: dict[str, Any]) -> None:
    with pytest.raises(psycopg.errors.InvalidParameterValue, match=r"expires must be longer .*delay or run_at"):
        enqueue(db, expires=HOUR, **options)


BAD = [
    ("task", None),
    ("task", ""),
    ("task", "x" * 256),
    ("task", "rota.wake"),
    ("queue", "a\nb"),
    ("queue", "events"),
    ("queue", BINDINGS_QUEUE),
    ("group", "\x85"),
    ("unique_key", ""),
    ("arguments", [1]),
    ("arguments", {"text": "x" * 2**20}),
    ("delay", "170000 years"),
    ("run_at", "infinity"),
    ("run_at", "-infinity"),
    ("priority", -(2**31)),
    ("max_attempts", 0),
    ("backoff", 2 * HOUR),
    ("keep_done", -HOUR),
    ("unique_for", -HOUR),
    ("on_conflict", "skip"),
    # These need a unique key.
    ("on_conflict", "replace"),
    ("unique_for", HOUR),
    ("unique_until", "start"),
    ("headers", ["a"]),
    ("headers", {"a": 1}),
    ("headers", {"": "a"}),
    *[("headers", {name: "1"}) for name in (BATCH_HEADER, FIRE_TIME_HEADER, ORDERED_HEADER, PARENT_HEADER)],
    ("headers", {"a": "x" * 2**16}),
]


def test_bad_arguments_store_nothing(store: rota.Store, db: psycopg.Connection[Any]) -> None:
    store.transport("events").publish("ada", 1)
    for name, value in BAD:
        with pytest.raises(psycopg.errors.InvalidParameterValue, match=r"\w must be .*, got "):
            enqueue(db, **{name: value})

    assert db.execute("SELECT count(*) FROM rota.jobs").fetchall() == [(1,)]


def test_producer_cannot_steer_a_workflow(postgres_url: str, db: psycopg.Connection[Any]) -> None:
    app, steps = rota.App(postgres_url), list[str]()

    @app.task
    def pay_out() -> None:
        try:
            rota.current_job().sleep("cooling off", 86_400)
        except rota.Cancelled:
            steps.append("cancelled")
            raise
        steps.append("paid")

    job_id = pay_out.enqueue().id
    app.drain()
    for key in ("cancel", "sleep:cooling off"):
        with pytest.raises(psycopg.errors.InvalidParameterValue, match="reserved prefix"):
            enqueue(db, task="rota.wake", arguments={"id": job_id, "key": key})
    app.drain()
    app.close()

    assert steps == []


def test_extreme_arguments_do_not_break_claims(store: rota.Store, db: psycopg.Connection[Any]) -> None:
    far = "126000 years"
    for extremes in ({"delay": far}, {"delay": f"-{far}"}, {"expires": far, "keep_dead": far, "priority": 2**31 - 1}):
        enqueue(db, **extremes)
    db.execute("SELECT rota.enqueue('mail', (repeat('{\"a\":', 200) || '1e9999' || repeat('}', 200))::jsonb)")

    jobs = store.queue().claim_batch(n=10)

    assert [job.payload for job in jobs[:-1]] == [{}, {}]
    with pytest.raises(rota.PayloadError):
        jobs[-1].payload  # noqa: B018
    assert all(job.fail() for job in jobs)


def test_only_granted_roles_can_enqueue_and_they_cannot_read(empty_postgres_url: str) -> None:
    rota.open(empty_postgres_url, migrate=True).close()
    with psycopg.connect(empty_postgres_url, autocommit=True) as db:
        db.execute("CREATE ROLE billing; GRANT USAGE ON SCHEMA rota TO billing; SET ROLE billing")
        try:
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                enqueue(db)
            db.execute("RESET ROLE; GRANT EXECUTE ON FUNCTION rota.enqueue TO billing")
            db.execute("UPDATE rota.meta SET functions_hash = 'outdated'")
            rota.open(empty_postgres_url, migrate=True).close()

            db.execute("SET ROLE billing")
            assert enqueue(db, group="acme", unique_key="k")
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                db.execute("SELECT FROM rota.jobs")
        finally:
            db.execute("RESET ROLE; DROP OWNED BY billing; DROP ROLE billing")


@pytest.mark.parametrize("limit", [None, 2])
def test_event_gets_the_attempts_of_its_transport(
    store: rota.Store, db: psycopg.Connection[Any], limit: int | None
) -> None:
    """Contract: T5."""
    store.transport("events", max_attempts=limit).claim()

    enqueue(db, queue="events", group="a")
    enqueue(db, queue="events", group="a", max_attempts=3)

    assert [job.max_attempts for job in store.queue("events").jobs()] == [limit, 3]
