"""Inspecting, sweeping and purging jobs."""

from __future__ import annotations

import random
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import claimed
from rota import DeadLetterFilter, JobFilter, JobSpec
from rota.client._sync import key_search, paging
from rota.engines.protocol import Engine
from rota.model import rules
from rota.model.rows import JobRow, RowFilter
from rota.testing.clock import ManualClock


def test_job_id_is_stable_across_states(queue: Any) -> None:
    """Contract: Q11."""
    job_id = queue.enqueue("x")
    states = [queue.get_job(job_id).state]

    for end in ("release", "retry", "fail"):
        job = queue.claim_one()
        assert job.id == job_id
        states.append(queue.get_job(job_id).state)
        assert job.retry(delay=0) if end == "retry" else getattr(job, end)()
        states.append(queue.get_job(job_id).state)

    assert states == ["pending", *("processing", "pending") * 2, "processing", "dead"]
    assert queue.get_job(12345) is None


def test_sweep_dead_letters_expired_jobs(queue: Any, clock: ManualClock) -> None:
    """Including jobs with a valid lease. Contract: Q12."""
    running, pending = queue.enqueue("running", expires=10), queue.enqueue("pending", expires=10)
    queue.enqueue("later", expires=10.000001)
    job = queue.claim_one()

    clock.advance(9.999999)
    assert queue.sweep_expired() == 0
    clock.advance(0.000001)
    assert queue.sweep_expired() == 2

    assert [(dead.id, dead.reason, dead.died_at) for dead in queue.dead_letters()] == [
        (running, "expired", 1010),
        (pending, "expired", 1010),
    ]
    assert not job.ack()
    assert queue.claim_one().payload == "later"


def test_sweep_affects_only_its_queue(store: Any) -> None:
    """Contract: Q12."""
    store.queue("one").enqueue("x", expires=0)

    assert store.queue("two").sweep_expired() == 0
    assert store.queue("one").sweep_expired() == 1


def test_sweep_deletes_jobs_past_retention(queue: Any, clock: ManualClock) -> None:
    """Contract: Q12."""
    queue.enqueue_many([JobSpec("kept forever"), JobSpec("short", keep_dead=10), JobSpec("done", keep_done=20)])
    forever, short, done = queue.claim_batch("worker", 3)
    assert forever.fail()
    assert short.fail()
    assert done.ack()

    clock.advance(9.999999)
    queue.sweep_expired()
    assert [job.payload for job in queue.jobs()] == ["kept forever", "short", "done"]
    clock.advance(0.000001)
    queue.sweep_expired()
    assert [job.payload for job in queue.jobs()] == ["kept forever", "done"]
    clock.advance(1_000_000)
    queue.sweep_expired()
    assert [job.payload for job in queue.jobs()] == ["kept forever"]


def test_peek_shows_what_the_next_claim_gets(store: Any) -> None:
    """Contract: Q14."""
    queue = store.queue("jobs", max_running_per_group=1)
    queue.enqueue_many(
        [JobSpec("a1", group="a"), JobSpec("a2", group="a"), JobSpec("b1", group="b"), JobSpec("x", priority=1)]
    )
    queue.enqueue("later", delay=10)

    peeked = [job.payload for job in queue.peek()]

    assert peeked == ["x", "a1", "b1"]
    assert [job.payload for job in queue.peek(2)] == peeked[:2]
    assert [job.payload for job in queue.claim_batch("worker", 10)] == peeked


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"max_running_per_group": 2},
        {"max_running": 4},
        {"rate": "1/h burst 7"},
        {"rate_per_group": "1/h burst 3"},
        {"ordered": True},
        {"on_dead": "pause"},
    ],
    ids=str,
)
def test_peek_matches_claim_with_groups_and_expired_leases(store: Any, clock: ManualClock, options: Any) -> None:
    """Contract: Q14."""
    queue = store.queue("jobs", **options)
    queue.enqueue_many([JobSpec("exhausted", group="a", max_attempts=1), JobSpec("abandoned", group="b")])
    queue.enqueue("exhausted", max_attempts=1)
    assert len(queue.claim_batch("crashed", 3, visibility=1)) == 3
    queue.enqueue_many(JobSpec(n, group=group, priority=n // 2) for group in ("a", "b", "c", None) for n in range(4))
    clock.advance(2)

    peeked = [job.id for job in queue.peek(100)]

    assert [job.id for job in queue.peek(3)] == peeked[:3]
    assert queue.dead_letters() == []
    assert [job.id for job in queue.claim_batch("worker", 100)] == peeked


def test_peek_predicts_the_round_robin_within_one_instant(queue: Any) -> None:
    """A group has its own turn at each priority. Contract: Q14, L2."""
    queue.enqueue_many(JobSpec(f"{group}{n}", group=group) for group in "ab" for n in range(3))
    assert claimed(queue, 1) == ["a0"]
    queue.enqueue("urgent", group="a", priority=1)

    assert [job.payload for job in queue.peek()] == claimed(queue) == ["urgent", "b0", "a1", "b1", "a2", "b2"]


def list_ids(engine: Engine, newest_first: bool = False, **where: Any) -> list[int]:
    """Page through the matching jobs of the queue "mail"."""
    ids: list[int] = []
    cursor = None
    while True:
        rows, cursor = engine.queue("mail", {}).list_jobs(RowFilter(**where), 2, cursor, newest_first)
        assert len(rows) <= 2
        ids += [row.id for row in rows]
        if cursor is None:
            return ids


def test_job_filters_work_in_both_directions(store: Any, engine: Engine, queue: Any) -> None:
    """Contract: Q14."""
    batch = queue.start_batch([JobSpec(n, group="a", keep_done=60) for n in range(4)], JobSpec("then"))
    jobs = queue.claim_batch("worker", 4)
    assert all([jobs[0].ack(), jobs[1].fail(), jobs[2].retry(delay=60)])
    done, dead, retrying, running = members = [job.id for job in jobs]
    scheduled, ready = queue.enqueue_many([JobSpec("x", delay=60), "y"])
    foreign = store.queue("other").enqueue("z")
    cases: list[tuple[dict[str, Any], list[int]]] = [
        ({}, [*members, scheduled, ready]),
        ({"batch": batch.id, "state": "dead"}, [dead]),
        ({"batch": batch.id}, members),
        ({"group": "a"}, members),
        ({"ids": sorted([done, running, ready, foreign])}, [done, running, ready]),
        ({"state": "pending"}, [retrying, scheduled, ready]),
        ({"state": "pending", "waiting": "scheduled"}, [scheduled]),
        ({"state": "pending", "waiting": "retrying"}, [retrying]),
    ]

    for where, expected in cases:
        assert list_ids(engine, **where) == expected, where
        assert list_ids(engine, newest_first=True, **where) == expected[::-1], where


def test_purge_can_select_dead_jobs_by_id(engine: Engine, queue: Any) -> None:
    """Contract: Q14."""
    kept, purged, pending = queue.enqueue_many(range(3))
    for job in queue.claim_batch("worker", 2):
        assert job.fail()

    assert engine.queue("mail", {}).purge(RowFilter("dead", ids=[purged, pending])) == 1

    assert list_ids(engine) == [kept, pending]


@pytest.mark.parametrize("options", [{}, {"ordered": True}], ids=str)
def test_retrying_jobs_are_counted(store: Any, options: Any) -> None:
    """Scheduled and released jobs have not failed, so they do not count. Contract: Q14, W5."""
    queue = store.queue("mail", **options)
    queue.enqueue_many([JobSpec(1, group="a"), 2, 3, JobSpec(4, delay=60)])
    first, second, released = queue.claim_batch("worker", 3)
    assert all([first.retry(delay=60), second.retry(delay=60), released.release(delay=60)])
    assert queue.stats().retrying == store.overview()[0].retrying == 2

    assert queue.cancel(first.id)
    assert queue.run_now(second.id)
    assert queue.claim_one().id == second.id

    assert queue.stats().retrying == store.overview()[0].retrying == 0


@pytest.mark.long
def test_retrying_job_is_on_the_first_page_behind_a_backlog(large_queue: Any) -> None:
    """Contract: Q14, C8."""
    large_queue.enqueue_many([JobSpec("scheduled", delay=60)] * 21_000)
    job_id = large_queue.enqueue("x")
    assert large_queue.claim_one().retry(delay=600)

    rows, _ = large_queue.context.engine.list_jobs(RowFilter("pending", waiting="retrying"), 10, None)

    assert [row.id for row in rows] == [job_id]
    assert large_queue.stats().retrying == 1


def test_jobs_are_paginated(queue: Any) -> None:
    """Contract: Q14."""
    ids = queue.enqueue_many([JobSpec(n, group="ab"[n % 2], name="odd" if n % 2 else "even") for n in range(6)])
    assert queue.claim_one().fail()

    assert [job.id for job in queue.jobs()] == ids
    assert [job.id for job in queue.jobs(limit=2, after=ids[1])] == ids[2:4]
    assert [job.id for job in queue.jobs("pending", group="a")] == ids[2::2]
    assert [job.id for job in queue.jobs(name="odd")] == ids[1::2]
    assert [job.id for job in queue.jobs("dead")] == ids[:1]
    assert queue.jobs("done") == queue.jobs(after=ids[-1]) == []


@pytest.mark.long
@pytest.mark.parametrize("newest_first", [False, True])
def test_pages_of_dense_sparse_and_clustered_groups_are_complete(queue: Any, newest_first: bool) -> None:
    """Engines choose an index by how many of the next jobs match. Contract: Q14."""
    rng = random.Random(newest_first)
    groups = rng.choices(["dense", "sparse", "rare"], [90, 9, 1], k=900)
    groups[300:300] = ["clustered"] * 250
    ids = queue.enqueue_many(JobSpec(0, group=group, priority=rng.randrange(2)) for group in groups)

    for group in set(groups):
        found, after = [], None
        while not found or after is not None:
            arguments = RowFilter(group=group), rng.choice([1, 3, 40]), after, newest_first
            rows, after = queue.context.engine.list_jobs(*arguments)
            found += [row.id for row in rows]
        assert found == sorted(
            (id for id, each in zip(ids, groups, strict=True) if each == group), reverse=newest_first
        )


@pytest.mark.long
def test_pagination_reaches_a_rare_job(large_queue: Any) -> None:
    """Task names are not indexed, so a page may be empty. Contract: Q14."""
    ids = large_queue.enqueue_many([1] * 20_000 + [JobSpec(2, name="rare")])
    first = paging.page(large_queue.context, RowFilter(), 2)
    assert ([job.id for job in first.jobs], first.next) == (ids[:2], ids[1])

    assert [job.id for job in large_queue.jobs(name="rare")] == ids[-1:]
    assert large_queue.dead_letters(DeadLetterFilter(error="broken")) == []


def page_sizes(pages: list[list[JobRow]]) -> list[list[int]]:
    """Return the bytes of each job on each page."""
    fields = "payload", "headers", "last_error", "failures", "progress", "result"
    return [[sum(len((getattr(job, name) or "").encode()) for name in fields) for job in page] for page in pages]


@pytest.mark.long
@pytest.mark.parametrize("large", ["payload", "result", "error", "headers"])
def test_pages_are_limited_by_bytes(sync_store: Any, large: str) -> None:
    """Large jobs follow small ones, and are counted in bytes rather than characters. Contract: Q14."""
    queue = sync_store.queue("mail", keep_done=60)
    text, count = ("é" * 400_000, 7) if large in ("payload", "result") else ("x" * 60_000, 45)
    spec = JobSpec(text if large == "payload" else 1, headers={"note": text} if large == "headers" else None)
    ids = queue.enqueue_many([0] * 15 + [spec] * count + [0])
    for job in [queue.claim_one() for _ in ids][15:-1] if large in ("result", "error") else ():
        assert job.ack(text) if large == "result" else job.fail(text)

    def read(next_page: Callable[[Any], tuple[list[Any], Any]]) -> list[list[Any]]:
        pages, cursor = [], None
        while not pages or cursor is not None:
            page, cursor = next_page(cursor)
            pages.append([getattr(job, "row", job) for job in page])
        assert sorted(job.id for page in pages for job in page) == ids
        assert all(sum(sizes[:-1]) < rules.PAGE_BYTES for sizes in page_sizes(pages))
        return pages

    list_jobs = partial(queue.context.engine.list_jobs, RowFilter(), 1_000)
    for pages in read(list_jobs), read(lambda after: list_jobs(after, True)):
        assert len(pages) > 1
        assert all(sum(sizes) >= rules.PAGE_BYTES for sizes in page_sizes(pages[:-1]))
    assert (len(read(lambda after: list_jobs(after, False, True))) == 1) == (large in ("payload", "result"))
    read(lambda after: sync_store.session.engine.transfer.dump("job", after, 1_000))
    assert [job.id for job in queue.jobs(limit=len(ids) - 1)] == ids[:-1]


def test_jobs_larger_than_a_page_are_listed_and_changed(rota_url: str, clock: ManualClock) -> None:
    """Contract: Q14."""
    with rota.open(rota_url, clock=clock, max_payload_bytes=2 * rules.PAGE_BYTES) as store:
        queue, text = store.queue("mail"), "x" * rules.PAGE_BYTES
        ids = queue.enqueue_many([text, text, "small"])

        assert [job.payload for job in queue.jobs()] == [job.payload for job in queue.peek()] == [text, text, "small"]
        assert store.url.startswith("memory") or queue.context.engine.peek(3)[1].payload is None
        assert queue.update(where=JobFilter(), priority=1).ids == ids
        assert all(queue.claim_one().fail("broken") for _ in ids)
        assert queue.redrive(where=DeadLetterFilter()).ids == ids
        assert queue.purge() == len(ids)


def test_a_jobs_checkpoints_are_dumped_in_pages(sync_store: Any) -> None:
    """Contract: Q14."""
    queue = sync_store.queue("mail")
    saved = [(job_id, f"signal:{name}") for job_id in queue.enqueue_many([1, 2]) for name in "abcd"]
    for job_id, name in saved:
        queue.context.engine.signal(job_id, name, "x" * 800_000)

    dumped, cursor = [], None
    while not dumped or cursor is not None:
        page, cursor = sync_store.session.engine.transfer.dump("checkpoint", cursor, 1_000)
        assert sum(len(row.value) for row in page[:-1]) < rules.PAGE_BYTES
        dumped += [(row.job_id, row.name) for row in page]
    assert sorted(dumped) == saved


def test_search_stops_early_and_goes_on(sync_store: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The newest matches come first, whichever queue has them, and none comes twice. Contract: W6."""
    monkeypatch.setattr(key_search, "_PAGE_SIZE", 2)
    keyed = []
    for name, others in ("small", 0), ("large", 30), ("small", 0):
        queue = sync_store.queue(name, keep_done=60)
        keyed.append(queue.enqueue(1, unique_key="key"))
        assert queue.claim_one().ack()
        queue.enqueue_many([2] * others)
        queue.ack_batch(queue.claim_batch(n=30))

    results = [sync_store.search("key")]
    while results[-1].next is not None:
        results.append(sync_store.search("key", after=results[-1].next))

    assert [[match.job for match in each] for each in results] == [keyed[2:], [], [keyed[1], keyed[0]]]


def test_groups_are_paginated(queue: Any, clock: ManualClock) -> None:
    """Contract: Q14."""
    queue.enqueue_many([JobSpec(1, group="b"), JobSpec(2, group="c"), JobSpec(3, group="a"), 4])
    clock.advance(5)
    queue.enqueue(5, group="b", priority=2)
    job = queue.claim_one()

    a, b, c = queue.groups()

    assert (a.name, a.jobs, a.running, a.priority, a.oldest_at, a.last_claimed_at) == ("a", 1, 0, 0, 1000, None)
    assert (b.name, b.jobs, b.running, b.priority, b.oldest_at, b.last_claimed_at) == ("b", 2, 1, 2, 1000, 1005)
    assert queue.groups(limit=1, after="a") == [b]
    assert queue.groups(after="b") == [c]
    assert job.ack()
    assert queue.groups(limit=1, after="a")[0].last_claimed_at == 1005


def test_thousands_of_groups_are_ordered_by_name(large_queue: Any) -> None:
    """Contract: Q14."""
    names = [f"customer {number}" for number in range(2_000)]
    large_queue.enqueue_many([JobSpec(None, group=name) for name in names])

    first = [group.name for group in large_queue.groups(limit=20)]

    assert first + [group.name for group in large_queue.groups(limit=20, after=first[-1])] == sorted(names)[:40]


def test_explain_gives_a_reason_and_advice(store: Any, clock: ManualClock) -> None:
    """Contract: Q14."""
    queue = store.queue("jobs", ordered=True)
    first, second = queue.enqueue("first", group="a", delay=60), queue.enqueue("second", group="a")
    running, ready = queue.enqueue("running", priority=1), queue.enqueue("ready")
    queue.claim_one("worker-1", visibility=20)

    explanation = queue.explain(first)
    assert (explanation.claimable, explanation.since, explanation.until) == (False, 1000, 1060)
    assert f"run_now({first})" in explanation.advice
    explanation = queue.explain(second)
    assert (explanation.claimable, explanation.until, explanation.jobs) == (False, 1060, (first,))
    explanation = queue.explain(running)
    assert (explanation.claimable, explanation.since, explanation.until) == (False, 1000, 1020)
    assert "worker-1" in explanation.reason
    assert queue.explain(ready).claimable
    assert not queue.explain(12345).claimable
    clock.advance(60)
    assert queue.explain(group="a").claimable


def test_explain_handles_groups_without_ready_jobs(queue: Any) -> None:
    """Contract: Q14."""
    queue.enqueue("fails", group="retried")
    queue.enqueue("works", group="busy")
    for job in queue.claim_batch("worker-1", 2):
        if job.payload == "fails":
            job.retry("not yet", delay=60)
    queue.enqueue("expired", group="delayed", expires=0)
    queue.enqueue("later", group="delayed", delay=90)
    soon = queue.enqueue("sooner", group="delayed", delay=30)

    assert "next attempt" in queue.explain(group="retried").reason
    assert "worker-1" in queue.explain(group="busy").reason
    explanation = queue.explain(group="delayed")
    assert explanation.until == 1030
    assert f"run_now({soon})" in explanation.advice
    assert "no such job" in queue.explain(group="unknown").reason


def test_stats_report_counts_and_the_next_due_time(queue: Any, clock: ManualClock) -> None:
    """Contract: Q14."""
    assert (queue.stats().pending, queue.stats().oldest_ready_age, queue.stats().next_due_at) == (0, None, None)
    queue.enqueue_many([JobSpec("done", keep_done=60), "dead", "running"])
    done, dead, _ = queue.claim_batch("worker", 3, visibility=20)
    assert done.ack()
    assert dead.fail()
    queue.enqueue_many(["ready", JobSpec("later", delay=10)])
    clock.advance(3)

    stats = queue.stats()

    assert (stats.pending, stats.processing, stats.done, stats.dead, stats.capped) == (2, 1, 1, 1, ())
    assert (stats.oldest_ready_age, stats.next_due_at) == (3, 1010)
    clock.advance(10)
    assert len(queue.claim_batch("worker", 9)) == 2
    # A lease expires one microsecond after its deadline.
    assert queue.stats().next_due_at == 1020.000001
    # The next due time is always in the future.
    queue.enqueue("much later", delay=60)
    clock.set(1020.000001)
    assert queue.stats().next_due_at == 1073
    clock.set(1073)
    assert queue.stats().next_due_at == 1313.000001


def test_ready_count_includes_blocked_jobs(store: Any, clock: ManualClock) -> None:
    """Whether blocked by their group, a limit or a pause. Contract: W3."""
    queue = store.queue("mail", max_running_per_group=1, max_running=1)
    queue.enqueue_many([JobSpec(number, group=group) for group in "ab" for number in range(3)])
    queue.enqueue_many([JobSpec("alone"), JobSpec("later", delay=10), JobSpec("late", group="a", delay=10)])
    queue.enqueue_many([JobSpec("expired", expires=0), JobSpec("expires", group="b", expires=10)])
    assert queue.stats().ready == 8

    assert queue.claim_one("worker").payload == 0
    queue.pause("b", until=1100)
    assert queue.stats().ready == 7
    clock.advance(10)
    assert queue.stats().ready == 8
    queue.pause()
    assert queue.stats().ready == 8


@pytest.mark.parametrize("block", ["running", "retry", "delay", "expired, then delay", "pause", "park"])
def test_oldest_ready_age_leaves_out_blocked_groups(store: Any, clock: ManualClock, block: str) -> None:
    """Contract: W3."""
    events = store.transport("mail") if block == "park" else None
    queue = store.queue("mail") if events else store.queue("mail", ordered=True)
    if events:
        events.publish_many([("a", 1), ("a", 2)])
        assert events.nack(events.claim(), delay=100)
    else:
        if "expired" in block:
            queue.enqueue(0, group="a", expires=1)
        queue.enqueue_many([JobSpec(1, group="a", delay=100 if "delay" in block else None), JobSpec(2, group="a")])
    if block in ("running", "retry"):
        job = queue.claim_one("worker", visibility=100)
        assert block == "running" or job.retry(delay=100)
    elif block == "pause":
        queue.pause("a", until=1100)

    def ages() -> set[float | None]:
        return {queue.stats().oldest_ready_age, store.overview()[0].oldest_ready_age}

    clock.advance(50)
    assert ages() == {None}
    queue.enqueue(3, group="b")
    clock.advance(10)
    assert ages() == {10}
    clock.advance(41)
    assert ages() == {101}


def test_ready_count_includes_every_job_that_has_come_due(large_queue: Any, clock: ManualClock) -> None:
    """More are due than an engine handles in one chunk. Contract: Q14, W3."""
    large_queue.enqueue_many(JobSpec(number, delay=10) for number in range(2_000))
    large_queue.enqueue("later", delay=10.000001)

    clock.advance(9.999999)
    assert large_queue.stats().ready == 0
    clock.advance(0.000001)
    assert large_queue.stats().ready == 2_000
    clock.advance(0.000001)
    assert large_queue.stats().ready == 2_001


def test_oldest_ready_age_ignores_processing_and_expired_jobs(store: Any, clock: ManualClock) -> None:
    """Contract: Q14, W3, W5."""
    queue = store.queue("mail", max_running_per_group=2)
    queue.enqueue_many(["abandoned", JobSpec("runs", group="a")])
    queue.claim_batch("worker", 1, visibility=10)
    queue.claim_batch("worker", 1, visibility=60)
    clock.advance(1)
    queue.enqueue("expires", expires=5)
    clock.advance(1)
    behind = queue.enqueue("behind", group="a")
    queue.enqueue("delayed", delay=10)

    for now, age in ((1005, 4), (1009, 7), (1011, 9), (1030, 28)):
        clock.set(now)
        assert store.overview()[0].oldest_ready_age == queue.stats().oldest_ready_age == age
    assert queue.cancel(behind)
    assert queue.claim_one(visibility=60).payload == "abandoned"
    assert store.overview()[0].oldest_ready_age == queue.stats().oldest_ready_age == 18
    assert queue.claim_one(visibility=60).payload == "delayed"
    assert store.overview()[0].oldest_ready_age is queue.stats().oldest_ready_age is None


def test_ready_jobs_in_an_ordered_queue(store: Any, clock: ManualClock) -> None:
    """Contract: W3."""
    queue = store.queue("mail", ordered=True)
    queue.enqueue_many(
        [JobSpec("first", group="a", delay=10), JobSpec("second", group="a"), JobSpec("third", group="a", delay=20)]
    )
    assert queue.stats().ready == 1
    clock.advance(10)
    assert queue.stats().ready == 2


@pytest.mark.long
def test_stats_count_up_to_10_000(large_queue: Any) -> None:
    """Contract: Q14, W3."""
    large_queue.enqueue_many(range(10_000))
    assert (large_queue.stats().pending, large_queue.stats().capped) == (10_000, ())

    large_queue.enqueue("one more")

    assert (large_queue.stats().pending, large_queue.stats().ready, large_queue.stats().capped) == (
        10_000,
        10_000,
        ("pending",),
    )


def test_purge_deletes_jobs_of_one_state_or_group(queue: Any) -> None:
    """Including running jobs. Contract: Q14."""
    queue.enqueue_many([JobSpec("done", keep_done=60), "dead", JobSpec("running", group="a"), "running"])
    done, dead, running, _ = queue.claim_batch("worker", 4)
    assert done.ack()
    assert dead.fail()
    queue.enqueue_many([JobSpec("a", group="a"), JobSpec("b", group="b"), "pending"])

    assert queue.purge("done") == 1
    assert queue.purge("pending", group="b") == 1
    assert queue.purge(group="a") == 2
    assert not running.ack()
    assert [job.payload for job in queue.jobs()] == ["dead", "running", "pending"]
    assert queue.purge() == 3
    assert queue.jobs() == queue.groups() == []


def test_purge_spares_jobs_enqueued_while_it_runs(large_queue: Any) -> None:
    """Such as the callback of a batch that it settles. Contract: Q14, B1."""
    large_queue.start_batch(["a", "b"], then=JobSpec("then"), when="settled")
    large_queue.enqueue_many(["x"] * 2000)

    assert large_queue.purge() == 2002

    assert [job.payload for job in large_queue.jobs()] == ["then"]


def test_store_lists_its_queues(store: Any) -> None:
    """Those with jobs, options or a pause. Contract: Q14."""
    store.queue("jobs").enqueue("x")
    store.queue("paused").pause()
    store.configure("configured", ordered=True)
    store.queue("empty").claim_one()

    assert store.queues() == ["configured", "jobs", "paused"]


def test_one_filter_selects_jobs_in_every_state(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: Q19, W6."""
    start = store.now()
    done = queue.enqueue({"order": 7}, name="bill", unique_key="first", keep_done=60)
    dead = queue.enqueue({"order": 7.0, "to": {"city": "Köln"}}, unique_key="second", headers={"via": "api"})
    queue.claim_one().ack()
    job = queue.claim_one()
    clock.advance(1)
    pending = queue.enqueue({"order": True}, group="acme", headers={"via": "api", "try": "2"})
    plain = queue.enqueue("order")
    clock.advance(1)
    job.fail("broken")

    for where, ids in [
        (JobFilter(), [done, dead, pending, plain]),
        (JobFilter(state="pending", group="acme"), [pending]),
        (JobFilter(key="first"), [done]),
        (JobFilter(headers={"via": "api"}), [dead, pending]),
        (JobFilter(headers={"via": "api", "try": "2"}), [pending]),
        (JobFilter(args={"order": 7}), [done, dead]),
        (JobFilter(args={"order": 7}, name="bill"), [done]),
        (JobFilter(args={"order": 1}), []),
        (JobFilter(args={"order": "7"}), []),
        (JobFilter(args={"to.city": "Köln"}), [dead]),
        (JobFilter(since=start + 1, until=start + 2), [pending, plain]),
        (JobFilter(since=start + 1.000001), [dead]),
        (JobFilter(until=start + 1), [done]),
        (DeadLetterFilter(error="broken", args={"order": 7}), [dead]),
    ]:
        assert [job.id for job in queue.jobs(where=where)] == ids, where
    assert [job.id for job in queue.jobs(where=JobFilter(args={"order": 7}), limit=1, newest_first=True)] == [dead]
    assert [[match.job for match in store.search(key)] for key in ("first", "second")] == [[done], [dead]]
    assert [[group.count for group in queue.failures(JobFilter(key=key))] for key in ("first", "second")] == [[], [1]]
    with pytest.raises(ValueError, match="needs a state"):
        queue.purge(where=JobFilter(args={"order": 7}))
    assert queue.purge("pending", where=JobFilter(headers={"via": "api"})) == 1
    assert queue.redrive(where=JobFilter(args={"order": 7})).ids == [dead]
    assert queue.purge(where=JobFilter(state="done", key="first")) == 1
    assert [job.id for job in queue.jobs()] == [dead, plain]


def test_erasing_a_group_frees_its_keys_and_rate_and_cancels_its_callbacks(store: Any) -> None:
    """Contract: Q20."""
    queue = store.queue("tenants", rate_per_group="1/h")
    for group in "ab":
        queue.enqueue(1, group=group, unique_key=group, unique_for=3_600)
        assert queue.claim_one().ack()
    batches = [store.queue("members").start_batch([1], then=JobSpec(2, queue="tenants", group=name)) for name in "ab"]

    assert store.erase_group("a").ids == []

    assert [queue.find_key(key) is None for key in "ab"] == [True, False]
    assert [batch.stats().finished_at is None for batch in batches] == [False, True]
    queue.enqueue_many([JobSpec(3, group=group) for group in "ab"])
    assert [job.group for job in queue.claim_batch("worker", 2)] == ["a"]


def test_a_brief_listing_leaves_out_only_large_values(store: Any) -> None:
    """Contract: Q19."""
    queue = store.queue("brief", keep_done=60, backoff=60)
    for settle in ("ack", "fail", "retry"):
        queue.enqueue("payload", group=settle)
        getattr(queue.claim_one(), settle)("text")
    queue.enqueue("payload")
    list_jobs = queue.context.engine.list_jobs

    whole, brief = (list_jobs(RowFilter(), 10, None, False, is_brief)[0] for is_brief in (False, True))

    assert [bool(job.failures) for job in whole] == [False, True, True, False]
    assert brief == [
        job._replace(payload="", result=None, failures=job.failures if job.state == "pending" else None)
        for job in whole
    ]
