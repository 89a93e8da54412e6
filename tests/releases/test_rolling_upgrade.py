"""The last release's workers and producers keep working through a migration, and then beside new ones."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, nullcontext
from pathlib import Path

import psycopg
import pytest

import rota
from support.reserved_ids import ids_of, reserve, store_reserved
from support.wait import WAIT_TIMEOUT, until
from support.workers import is_empty

from .fleet import NEW, OLD, WORKER, Fleet

WAITING = """SELECT count(*) FROM pg_locks JOIN pg_database d ON d.oid = database
    WHERE datname = current_database() AND relation = %s::regclass AND NOT granted"""


@contextmanager
def calls_under_way(postgres_url: str) -> Iterator[None]:
    """Hold up the calls that write a job halfway through their functions, so that they span the block."""
    with psycopg.connect(postgres_url) as blocker:
        blocker.execute("LOCK TABLE rota.scan_ranges IN EXCLUSIVE MODE")
        until(lambda: blocker.execute(WAITING, ("rota.scan_ranges",)).fetchone()[0])
        yield


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_no_job_is_lost_repeated_or_reordered(fleet: Fleet, engine: str) -> None:
    fleet.run(OLD, "-m", "rota", "migrate")
    old_worker, producers = fleet.start(OLD, *WORKER), [fleet.start(OLD, "shop.py", "ada")]
    fleet.wait_for_work(OLD, "ada")
    fleet.wait_for_report(OLD)  # It must not be taken for a worker that the migration locks out.

    # On the other engines, a call and a migration exclude each other.
    calls = calls_under_way(fleet.url) if engine == "postgresql" else nullcontext()
    with calls, rota.open(fleet.url, migrate=True) as store:
        store.session.engine.finish_migration()  # On SQLite, opening alone does not insist.
    assert store.session.engine.applied_migrations or engine == "valkey"
    producers += [fleet.start(NEW, "shop.py", "bob"), fleet.start(OLD, "shop.py", "cy")]
    fleet.wait_for_work(OLD, "bob")

    new_worker = fleet.start(NEW, *WORKER)
    for version in NEW, OLD:
        for tenant in "ada", "bob", "cy":
            fleet.wait_for_work(version, tenant)

    # A rollback: the old version is deployed again, and a new process of it finishes the work.
    fleet.run(OLD, "-m", "rota", "migrate")
    fleet.start(OLD, *WORKER)
    for worker in new_worker, old_worker:
        worker.terminate()
        assert worker.wait(WAIT_TIMEOUT) == 0
    fleet.wait_for_work(OLD, "bob")
    fleet.stop_producers(*producers)
    fleet.check_ledger("ada", "bob", "cy")


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
@pytest.mark.parametrize(("parent", "children"), [(OLD, NEW), (NEW, OLD)])
def test_a_parent_is_woken_by_the_other_version(fleet: Fleet, parent: str, children: str) -> None:
    shutil.copy(Path(__file__).with_name("orders.py"), fleet.folder)
    for version, *arguments in [
        (OLD, "-m", "rota", "migrate"),
        (NEW, "-m", "rota", "migrate"),
        (parent, "orders.py", "start", "parents"),
        (children, "orders.py", "children"),
    ]:
        fleet.run(version, *arguments)

    with rota.open(fleet.url) as store:
        queue = store.queue("parents")
        assert [job.name for job in queue.peek()] == ["total"]
        fleet.run(children, "orders.py", "parents")
        assert [job.result for job in queue.jobs()] == [6]


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_an_old_worker_obeys_the_pause_of_the_store(fleet: Fleet) -> None:
    """Contract: L13, R7."""
    fleet.run(NEW, "-m", "rota", "migrate")
    fleet.start(OLD, *WORKER)
    with rota.open(fleet.url) as store:
        until(store.workers)
        store.configure("ledger", group="ada", rate="1000/s")
        fleet.start(OLD, "shop.py", "ada")
        fleet.wait_for_work(OLD, "ada")
        store.pause(wait=True)
        count, pending = len(fleet.events()), store.queue("ledger").stats().pending
        until(lambda: store.queue("ledger").stats().pending >= pending + 10)
        assert len(fleet.events()) == count
        store.resume()
        fleet.wait_for_work(OLD, "ada")


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_old_processes_neither_take_nor_miss_a_reserved_id(fleet: Fleet) -> None:
    """Contract: C10."""
    shutil.copy(Path(__file__).with_name("numbering.py"), fleet.folder)

    def lines(role: str) -> list[str]:
        log = fleet.folder / f"{role}.log"
        return log.read_text().split("\n")[:-1] if log.exists() else []

    def wait_for_producer() -> None:
        count = len(lines("producer"))
        until(lambda: len(lines("producer")) > count + 2)

    fleet.run(OLD, "-m", "rota", "migrate")
    producer, consumer = (fleet.start(OLD, "numbering.py", role) for role in ("producer", "consumer"))
    until(lambda: lines("consumer"))
    for version in NEW, OLD:  # The second must not bring its own functions back.
        fleet.run(version, "-m", "rota", "migrate")

    with rota.open(fleet.url) as store:
        queue, reserved = store.queue("numbers"), []
        for _ in range(10):
            jobs = reserve(queue, *[rota.JobSpec("reserved", group="ada")] * 3)
            wait_for_producer()
            assert store_reserved(queue, *jobs) == ids_of(jobs)
            reserved += ids_of(jobs)
        (fleet.folder / "stop producer").touch()
        assert producer.wait(WAIT_TIMEOUT) == 0
        until(lambda: is_empty(queue))
    (fleet.folder / "stop consumer").touch()
    assert consumer.wait(WAIT_TIMEOUT) == 0

    issued = dict.fromkeys(map(int, lines("producer")), "old") | dict.fromkeys(reserved, "reserved")
    assert len(issued) == len(lines("producer")) + len(reserved)
    assert sorted(lines("consumer")) == sorted(f"{job_id} {payload}" for job_id, payload in issued.items())


@pytest.mark.long
@pytest.mark.parametrize("engine", ["postgresql"])
@pytest.mark.parametrize("table", ["queues", "unique_keys", "jobs"])
def test_prepared_enqueues_that_are_under_way_survive_the_migration(fleet: Fleet, table: str) -> None:
    """It changes the type of their variables. Each table holds them up at another point."""
    job = """json_build_object('payload', '1', 'visibility', 1, 'backoff', 1, 'keep_done', 0, 'priority', 0,
        'on_conflict', 'return', 'unique_key', gen_random_uuid())"""
    calls = [
        b"SELECT rota.enqueue('task', unique_key => gen_random_uuid()::text)",
        f"SELECT ids[2] FROM rota.enqueue_jobs(NULL, 'default', json_build_array({job}, {job}), NULL, false)".encode(),
    ]
    fleet.run(OLD, "-m", "rota", "migrate")
    with ThreadPoolExecutor() as threads, ExitStack() as stack:
        blocker, *callers = (stack.enter_context(psycopg.connect(fleet.url, autocommit=True)) for _ in range(3))

        def call(index: int) -> int:
            return callers[index].execute(calls[index], prepare=True).fetchone()[0]

        ids = [call(0), call(1)]
        with blocker.transaction():
            blocker.execute(f"LOCK TABLE rota.{table}".encode())
            under_way = threads.map(call, [0, 1])
            until(lambda: blocker.execute(WAITING, (f"rota.{table}",)).fetchone() == (2,))
            fleet.run(NEW, "-m", "rota", "migrate")
        ids += [*under_way, call(0), call(1)]

    with rota.open(fleet.url) as store:
        stored = [job.id for job in store.queue("default").jobs()]
    assert len(stored) == 9
    assert len(set(ids) & set(stored)) == 6
