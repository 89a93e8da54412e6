"""A copy has everything, and hands it out in the same order. Contract: M."""

from __future__ import annotations

import io
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from rota.engines.protocol.moving import DumpEngine, HeldJob

import rota
from rota.client import moving_files
from rota.client import transfer as moving
from rota.core.models import WorkerReport
from rota.testing import ManualClock
from support.wait import PATIENCE, until
from transfer import run
from transfer.stores import START, differences, drain, dump, fill

if TYPE_CHECKING:
    from support.valkey import Server

Open = Callable[..., rota.Store]


def ignore(state: moving.State, held: Sequence[HeldJob] | None) -> None:
    """Report nothing."""


def copy(source: rota.Store, target: rota.Store, report: moving.Report = ignore) -> moving.State:
    return moving.copy(source.session.engine, target.session.engine, report)


@pytest.fixture
def clock() -> ManualClock:
    """The clock of all stores that the test opens."""
    return ManualClock(START)


@pytest.fixture
def open_store(tmp_path: Path, clock: ManualClock) -> Iterator[Open]:
    """Opens stores: new SQLite files, unless another URL is given."""
    stores: list[rota.Store] = []

    def open_one(url: str = "", clock: ManualClock = clock) -> rota.Store:
        url = url or f"sqlite:///{tmp_path}/{len(stores)}.db?durability=normal"
        stores.append(rota.open(url, clock=clock))
        return stores[-1]

    yield open_one
    for store in stores:
        store.close()


def test_everything_arrives_on_every_engine_and_runs_in_the_same_order(
    open_store: Open, postgres_url: str, valkey_url: str, seed: str
) -> None:
    clocks = [ManualClock(START) for _ in range(5)]
    urls = ["memory://", "", postgres_url, valkey_url, ""]
    stores = [open_store(url, clock) for url, clock in zip(urls, clocks, strict=True)]
    fill(stores[0], clocks[0], int(seed))
    for clock in clocks[1:]:
        clock.set(clocks[0].now())

    for source, target in pairwise(stores):
        copy(source, target)
        assert differences(dump(source), dump(target)) == []

    last = stores[0].session.engine.transfer.last_number()[0]
    for store in stores:
        moving.go_on(store.session.engine)
    orders = [drain(store, clock, last) for store, clock in zip(stores, clocks, strict=True)]
    assert len(orders[0]) > 50
    assert orders[1:] == [orders[0]] * 4


def test_a_store_is_empty_after_a_test(open_store: Open, clock: ManualClock, url: str) -> None:
    """Only the counter goes on, so that no late call of the test can change the jobs of the next one."""
    store, unused = open_store(url), open_store("memory://")
    fill(store, clock, 0)
    store.limit("api", max_running=1)
    last = store.queue("plain").enqueue(1, unique_key="taken", unique_for=1_000_000)
    job = store.queue("plain", rate="1/h").claim_one("worker")

    store.session.engine.transfer.clear()

    assert dump(store) == dump(unused)
    assert (store.limits(), store.workers(), store.metrics()) == ([], [], [])
    queue = open_store(url).queue("plain", ordered=True)
    assert queue.enqueue(2, unique_key="taken") > last
    assert not job.ack()
    assert queue.claim_one("worker").payload == 2


def test_failures_arrive_that_another_engine_has_written(open_store: Open, postgres_url: str, valkey_url: str) -> None:
    source, target = open_store(postgres_url), open_store(valkey_url)
    source.queue("mail").enqueue("x")
    source.queue("mail").claim_one().fail("nö")

    copy(source, target)

    (job,) = target.queue("mail").jobs("dead")
    assert job.failures == source.queue("mail").jobs("dead")[0].failures


def test_partitions_arrive_and_come_back(
    open_store: Open, clock: ManualClock, valkey_server: Server, valkey_url: str
) -> None:
    """Contract: L12."""
    first, between, last = open_store(valkey_url), open_store("memory://"), open_store(valkey_server.url(1000))
    queue = first.queue("imports", partitions=8, max_running_per_group=1, keep_done=600)
    queue.enqueue_many([rota.JobSpec(n, group=f"customer-{n % 20}", unique_key=f"key-{n}") for n in range(60)])
    for job in queue.claim_batch("worker", 12):
        assert job.ack() if job.payload % 2 else job.fail("no")
    queue.pause("customer-3")

    try:
        # An app has declared the queue there.
        last.configure("imports", partitions=8)
        for source, target in pairwise([first, between, last]):
            copy(source, target)
            assert differences(dump(source), dump(target)) == []
        old = [job.id for job in last.queue("imports").jobs()]
        assert all(last.queue("imports").enqueue("new", group=f"customer-{n}") > max(old) for n in range(20))
        assert len(last.queue("imports").claim_batch("worker", 100)) == 19
    finally:
        valkey_server.execute("FLUSHDB", database=1000)


def test_jobs_that_partitions_cannot_have_are_refused_at_once(open_store: Open, valkey_url: str) -> None:
    """Contract: L12."""
    source, target = open_store("memory://"), open_store(valkey_url)
    queue = source.queue("imports", partitions=8)
    queue.enqueue_many([rota.JobSpec(n, group=f"customer-{n}") for n in range(40)])

    with pytest.raises(ValueError, match=r"cannot keep its id.*run the jobs.*rota purge imports"):
        copy(source, target)
    assert target.queues() == []
    assert queue.purge() == 40
    queue.enqueue("x")
    target.configure("imports", partitions=4)
    with pytest.raises(ValueError, match=r"partitions=8 in .*partitions=4 in .*no app has declared this queue"):
        copy(source, target)
    assert queue.claim_one() is not None


def test_an_interrupted_copy_goes_on_where_it_was(
    open_store: Open, clock: ManualClock, monkeypatch: pytest.MonkeyPatch, seed: str
) -> None:
    monkeypatch.setattr(moving, "_FEW", 3)
    monkeypatch.setattr(moving, "_MOST", 5)
    source, target = open_store("memory://"), open_store()
    fill(source, clock, int(seed), 150)
    chance, interrupted = random.Random(seed), 0

    def interrupt(state: moving.State, held: Sequence[HeldJob] | None) -> None:
        if interrupted < 5 and chance.random() < 0.2:
            raise KeyboardInterrupt

    while True:
        try:
            copy(source, target, interrupt)
            break
        except KeyboardInterrupt:
            interrupted += 1
            assert target.queue("plain").claim_one() is None

    assert interrupted
    assert differences(dump(source), dump(target)) == []


def test_new_jobs_follow_with_their_ids_while_the_new_store_works(open_store: Open, postgres_url: str) -> None:
    for target in (open_store(), open_store(postgres_url)):
        source = open_store("memory://")
        old, new = source.queue("mail", ordered=True), target.queue("mail")
        ids = [old.enqueue(number, group="ada") for number in range(3)]
        copy(source, target)
        assert target.queue("mail").enqueue("last", group="ada") > ids[-1] + moving.ROOM
        first = new.claim_batch("worker", 5)

        ids += [old.enqueue(number, group="ada") for number in range(3, 5)]
        ids.append(source.queue("new").enqueue("in a new queue"))
        copy(source, target)
        copy(source, target)
        assert [job.id for job in first] == ids[:1]
        first[0].ack()

        found = []
        while job := new.claim_one():
            found.append(job.payload)
            job.ack()
        assert found == [1, 2, 3, 4, "last"]
        assert [job.id for job in target.queue("new").jobs()] == ids[-1:]


def test_a_batch_that_ends_when_the_store_stops_is_followed_up(open_store: Open, clock: ManualClock) -> None:
    source, copied, imported = open_store("memory://"), open_store(), open_store()
    queue = source.queue("mail", max_attempts=1)
    queue.enqueue_batch([1], then=rota.JobSpec("afterwards", queue="mail"))
    queue.claim_one(visibility=5)
    clock.advance(10)
    file = io.StringIO()

    copy(source, copied)
    moving_files.export(source.session.engine, file.write, ignore)
    moving_files.load(imported.session.engine, file.getvalue().splitlines(True), ignore)

    for store in (copied, imported):
        assert [job.payload for job in store.queue("mail").jobs()] == [1, "afterwards"]


def test_an_export_has_everything(open_store: Open, clock: ManualClock, seed: str) -> None:
    source, target = open_store("memory://"), open_store()
    fill(source, clock, int(seed), 150)
    file = io.StringIO()

    moving_files.export(source.session.engine, file.write, ignore)
    assert source.queue("plain").stats().reason is None

    moving_files.load(target.session.engine, file.getvalue().splitlines(True), ignore)
    assert differences(dump(source), dump(target)) == []


def test_a_job_whose_transaction_is_still_open_is_not_missed(open_store: Open, postgres_url: str) -> None:
    source, target = open_store(postgres_url), open_store("memory://")
    source.queue("mail").enqueue("early")
    is_waiting = threading.Event()

    def report(state: moving.State, held: Sequence[HeldJob] | None) -> None:
        if held is None:
            is_waiting.set()

    command = threading.Thread(target=copy, args=(source, target, report))

    with source.transaction() as tx:
        source.queue("mail").enqueue("late", tx=tx)
        command.start()
        assert is_waiting.wait(PATIENCE)
        assert target.queue("mail").jobs() == []
    command.join(PATIENCE)

    assert [job.payload for job in target.queue("mail").jobs()] == ["early", "late"]


def test_the_newest_transaction_counts_as_open(postgres_url: str) -> None:
    with rota.open(postgres_url) as source:
        engine = source.session.engine.transfer
        source.queue("mail").enqueue("early")
        with source.transaction() as tx:
            source.queue("mail").enqueue("late", tx=tx)
            _, mark = engine.last_number()
            assert not engine.has_settled(mark)
        assert engine.has_settled(mark)


def test_all_jobs_of_busy_producers_arrive_once(tmp_path: Path, postgres_url: str, seed: str) -> None:
    source, target = rota.open(postgres_url), rota.open(f"sqlite:///{tmp_path}/new.db?durability=normal")
    expected = [f"{name}-{number}" for name in "abc" for number in range(40)]

    def produce(name: str) -> None:
        chance = random.Random(seed + name)
        for payload in expected:
            if payload.startswith(name):
                with source.transaction() as tx:
                    source.queue("mail").enqueue(payload, group=chance.choice(["x", "y", None]), tx=tx)
                    time.sleep(chance.choice([0, 0, 0.02]))

    producers = [threading.Thread(target=produce, args=(name,)) for name in "abc"]
    for producer in producers:
        producer.start()
    found = []
    while True:
        were_running = any(producer.is_alive() for producer in producers)
        copy(source, target)
        while job := target.queue("mail").claim_one():
            found.append(job.payload)
            job.ack()
        if not were_running:
            break

    assert sorted(found) == sorted(expected)
    source.close()
    target.close()


def test_a_second_command_is_refused(open_store: Open, clock: ManualClock) -> None:
    source, target = open_store("memory://"), open_store()
    fill(source, clock, 0, 50)
    second: list[moving.State] = []

    def copy_again(state: moving.State, held: Sequence[HeldJob] | None) -> None:
        if not second:
            second.append(copy(source, target))

    with pytest.raises(ValueError, match="another command is copying"):
        copy(source, target, copy_again)
    assert differences(dump(source), dump(target)) == []


@pytest.mark.parametrize("look", range(1, 6))
def test_a_queue_that_begins_during_a_copy_is_stopped_too(
    open_store: Open, monkeypatch: pytest.MonkeyPatch, look: int
) -> None:
    source, target = open_store("memory://"), open_store()
    engine, looks = type(source.session.engine.transfer), []
    last_number = engine.last_number

    def enqueue(self: DumpEngine) -> tuple[int, str]:
        looks.append(look)
        if len(looks) == look:
            source.queue("new").enqueue("just in time")
        return last_number(self)

    monkeypatch.setattr(engine, "last_number", enqueue)
    copy(source, target)
    copy(source, target)
    assert source.queue("new").claim_one() is None
    assert target.queue("new").claim_one() is not None


def test_only_one_copy_of_a_store_hands_out_its_jobs(open_store: Open) -> None:
    source, first, second = open_store("memory://"), open_store(), open_store()
    source.queue("mail").enqueue(1)
    copy(source, first)

    with pytest.raises(ValueError, match=r"was copied to .*, which hands out its jobs"):
        copy(source, second)
    copy(source, first)
    moving.go_on(source.session.engine)
    copy(source, second)


def test_a_copy_ends_when_the_old_store_goes_on(open_store: Open) -> None:
    source, target = open_store("memory://"), open_store()
    source.queue("mail").enqueue(1)

    with pytest.raises(ValueError, match="hands out its jobs again"):
        copy(source, target, lambda state, held: moving.go_on(source.session.engine) and None)
    assert target.queue("mail").claim_one() is None
    assert source.queue("mail").claim_one() is not None


def test_a_killed_export_does_not_stop_the_store_for_ever(open_store: Open) -> None:
    source = open_store("memory://")
    source.queue("mail").enqueue(1)
    # What a killed command leaves behind.
    moving.stop(source.session.engine)

    moving_files.export(source.session.engine, io.StringIO().write, ignore)
    assert source.queue("mail").claim_one() is not None


@pytest.mark.parametrize("lines", [10, 60])
def test_a_file_that_is_not_complete_opens_no_queue(open_store: Open, clock: ManualClock, lines: int) -> None:
    source, target = open_store("memory://"), open_store()
    fill(source, clock, 0, 150)
    file = io.StringIO()
    moving_files.export(source.session.engine, file.write, ignore)
    exported = file.getvalue().splitlines(True)

    with pytest.raises(ValueError, match="not complete"):
        moving_files.load(target.session.engine, exported[:lines], ignore)
    assert target.queue("plain").claim_one() is None
    moving_files.load(target.session.engine, exported, ignore)
    assert differences(dump(source), dump(target)) == []


@pytest.mark.long
def test_a_killed_command_goes_on(tmp_path: Path, postgres_url: str) -> None:
    urls = [f"sqlite:///{tmp_path}/1.db", postgres_url, f"sqlite:///{tmp_path}/2.db"]
    with rota.open(urls[0], durability="normal") as store:
        run.fill(store, 4_000)

    kills = 0
    for source, target in pairwise(urls):
        kills += run.copy(source, target, 4_000, 3, "0")
        assert run.compare(source, target) == []
    assert kills > 0


def test_a_store_in_use_is_refused(open_store: Open) -> None:
    source, target = open_store(), open_store()
    source.queue("mail").enqueue(1)
    target.queue("other").enqueue(1)

    with pytest.raises(ValueError, match="has the job 1 of queue 'other': name an empty store"):
        copy(source, target)
    with pytest.raises(ValueError, match="are the same store"):
        copy(source, source)
    assert source.queue("mail").claim_one() is not None


def make_app(store: rota.Store) -> rota.App:
    """Return an app that declares options and schedules."""
    app = rota.App(store)
    app.queue("mail", ordered=True)

    @app.task(queue="mail")
    def send(number: int) -> None:
        pass

    app.schedule("@daily", send.item(0), name="daily")
    return app


def test_a_store_counts_as_empty_if_an_app_has_only_declared_something(open_store: Open, postgres_url: str) -> None:
    source = open_store("memory://")
    make_app(source).drain()
    source.queue("mail").enqueue({"number": 1}, name="send", group="ada")

    for target in (open_store(), open_store(postgres_url)):
        app = make_app(target)
        app.queue("other", max_running=1)
        app.handler("other")(lambda job: None)
        app.schedule("@hourly", rota.JobSpec(1, queue="other"), name="hourly")
        app.drain()
        copy(source, target)
        assert differences(dump(source), dump(target)) == []
        moving.go_on(source.session.engine)


def test_a_worker_waits_until_its_store_has_everything(open_store: Open, caplog: pytest.LogCaptureFixture) -> None:
    source, target = open_store("memory://"), open_store()
    source.queue("mail", ordered=True).enqueue({"number": 1}, name="send", group="ada")
    app = make_app(target)
    worker = threading.Thread(target=app.run, daemon=True)

    def start_worker(state: moving.State, held: Sequence[HeldJob] | None) -> None:
        if not worker.ident:
            worker.start()
            until(lambda: "is a copy that has not finished" in caplog.text or target.schedules.list())

    copy(source, target, start_worker)
    until(lambda: target.queue("mail").jobs() == [])
    app.stop()
    worker.join(PATIENCE)
    assert [schedule.name for schedule in target.schedules.list()] == ["daily"]


def test_a_worker_on_the_old_store_says_so(open_store: Open, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "rota.worker")
    source, target = open_store("memory://"), open_store("memory://")
    source.queue("mail", ordered=True).enqueue({"number": 1}, name="send", group="ada")
    copy(source, target)

    for store in (source, target):
        app = make_app(store)
        worker = threading.Thread(target=app.run, daemon=True)
        worker.start()
        until(lambda: "worker_started" in caplog.text)
        app.stop()
        worker.join(PATIENCE)
        assert ("store_moved" in caplog.text) is (store is source)
        caplog.clear()


def test_running_workers_are_named(open_store: Open) -> None:
    source, target = open_store(), open_store()
    target.session.engine.monitoring.report(WorkerReport("green-1", "{}", [], []))

    with pytest.raises(ValueError, match=r"worker green-1 of .* is running: stop all its workers"):
        copy(source, target)


def test_pages_are_small_also_where_large_jobs_begin(open_store: Open, monkeypatch: pytest.MonkeyPatch) -> None:
    """PostgreSQL takes at most a gigabyte at once."""
    monkeypatch.setattr(moving, "_SIZE", 10_000)
    store = open_store("memory://")
    store.queue("mail").enqueue_many(["small"] * 1_900 + ["x" * 1_000] * 500 + ["small"] * 100)
    engine = store.session.engine
    read, counts = moving._read, list[int]()

    def read_and_count(*arguments: Any) -> Any:
        records, place = read(*arguments)
        counts.append(len(records))
        return records, place

    monkeypatch.setattr(moving, "_read", read_and_count)
    pages = [[job.row for job in page] for page in moving.pages(engine, moving.State("", 2_500, 0, kind="job"))]

    assert [job.id for page in pages for job in page] == [*range(1, 2_501)]
    assert max(sum(len(job.payload or "") for job in page) for page in pages) <= 20_000
    assert sum(counts) < 2 * 2_500
