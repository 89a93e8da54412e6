"""Updating stored jobs, moving them to another queue, and the operations that repair a workflow."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import claimed, drain
from rota import JobFilter, JobSpec
from rota.engines.protocol import Engine
from rota.model import rules
from rota.model.checkpoints import STARTED, WAKE_HEADER
from rota.model.rows import ClaimRequest, JobUpdate, NewBatch, NewJob, OutputRow, Settlement
from rota.testing.clock import ManualClock
from support.sealed import Sealed

EVERY_JOB = JobFilter()


def test_update_changes_only_what_it_is_given(queue: Any, clock: ManualClock) -> None:
    """Contract: Q17."""
    dead = queue.enqueue({"n": 1}, unique_key="d", headers={"trace": "1"}, name="send")
    assert queue.claim_one().fail("broken")
    batch = queue.start_batch([JobSpec({"n": 2}, group="a", unique_key="k")], then=JobSpec("end"))
    before = queue.jobs()
    clock.advance(1)
    changes = {"payload": lambda old: {"n": old["n"] * 10}, "priority": 4, "max_attempts": math.inf}

    preview = queue.update(where=EVERY_JOB, dry_run=True, **changes)
    assert queue.jobs() == before
    result = queue.update(where=EVERY_JOB, **changes)

    assert preview == result
    assert (result.ids, result.count, result.skipped) == ([job.id for job in before], 2, {})
    assert queue.jobs() == [
        replace(job, payload={"n": job.payload["n"] * 10}, priority=4, max_attempts=None) for job in before
    ]
    assert queue.find_key("k") == before[1].id
    assert batch.stats().open == 1
    queue.redrive([dead])
    assert drain(queue) == [{"n": 20}, {"n": 10}, "end"]


def test_update_repositions_a_job_except_in_its_ordered_group(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: Q17."""
    ordered = store.queue("ordered", ordered=True)
    for each in queue, ordered:
        first, _, last = each.enqueue_many([JobSpec(name, group="a") for name in "abc"])
        each.update([last], priority=9)
        each.update([first], run_at=1010)

    assert (drain(queue), drain(ordered)) == (["c", "b"], [])
    clock.advance(10)
    assert (drain(queue), drain(ordered)) == (["a"], ["a", "b", "c"])


@pytest.mark.parametrize("is_dead", [False, True])
@pytest.mark.parametrize(("headers", "expected"), [(None, {"a": "1"}), ('{"b":"2"}', {"b": "2"}), ("{}", {})])
def test_update_can_replace_headers(queue: Any, is_dead: bool, headers: str | None, expected: dict[str, str]) -> None:
    """Contract: Q17."""
    job_id = queue.enqueue("x", headers={"a": "1"}, name="send", keep_done=60)
    assert not is_dead or queue.claim_one().fail()
    before, row = queue.get_job(job_id), queue.context.engine.get(job_id)

    assert queue.context.engine.update([JobUpdate(row, row.payload, 0, row.run_at, 5, headers)]) == [job_id]

    assert queue.get_job(job_id) == replace(before, max_attempts=5, headers=expected)


@pytest.mark.parametrize("event", ["claim", "retry", "release", "update", "cancel"])
def test_update_leaves_a_job_that_has_changed_since_it_was_read(queue: Any, engine: Engine, event: str) -> None:
    """Contract: Q17."""
    ids = queue.enqueue_many(["touched", "quiet"])
    handle = engine.queue("mail", {})
    read = [handle.get(job_id) for job_id in ids]
    if event == "update":
        queue.update(ids[:1], payload="other")
    elif event == "cancel":
        queue.cancel(ids[0])
    elif (job := queue.claim_one()) and event != "claim":
        assert job.retry(delay=0) if event == "retry" else job.release()
    touched = queue.get_job(ids[0])

    assert handle.update([JobUpdate(row, '"new"', 0, row.run_at, 3) for row in read]) == ids[1:]

    assert queue.get_job(ids[0]) == touched
    assert queue.get_job(ids[1]).payload == "new"


def test_update_says_why_it_leaves_jobs_alone(queue: Any) -> None:
    """Contract: Q17."""
    ids = queue.enqueue_many([JobSpec(n, keep_done=60) for n in range(4)] + [JobSpec(4, expires=50)])
    done, dead, retrying, _ = queue.claim_batch("worker", 4)
    assert (done.ack(), dead.fail("broken"), retrying.retry(delay=5)) == (True, True, True)

    result = queue.update([*ids, ids[-1] + 10**6], run_at=1050, max_attempts=1)

    assert result.ids == []
    assert [reason.split(",")[0] for reason in result.skipped.values()] == [
        "done",
        "dead",
        "would have no attempts left",
        "running",
        "would expire before that time",
        "not pending or dead",
    ]


def test_update_never_replaces_a_payload_that_it_cannot_decode(store: Any, queue: Any) -> None:
    """Contract: Q17."""

    class Reversed:
        def encode(self, obj: Any) -> str:
            return "!" + rota.JsonCodec().encode(obj)[::-1]

        def decode(self, text: str) -> Any:
            return rota.JsonCodec().decode(text[:0:-1])

    secret = store.queue("mail", codec=Reversed())
    ids = [queue.enqueue("plain"), secret.enqueue({"card": 1}), queue.enqueue("plain")]

    with pytest.raises(rota.PayloadError, match=f"job {ids[1]}"):
        queue.update(ids, payload="new")
    assert secret.update(ids[1:2], payload={"card": 2}).count == 1
    assert queue.update(ids, priority=1).count == 3

    assert [queue.get_job(ids[0]).payload, secret.get_job(ids[1]).payload] == ["plain", {"card": 2}]


def test_payload_of_a_codec_that_writes_json_needs_that_codec(store: Any, queue: Any) -> None:
    """Contract: P3, Q17, Q19."""
    secret = store.queue("mail", codec=Sealed())
    job_id = secret.enqueue({"card": 1}, headers={"trace": "1"})

    with pytest.raises(rota.PayloadError, match="custom codec"):
        queue.update([job_id], payload={"sealed": "plain"})
    with pytest.raises(rota.PayloadError, match="custom codec"):
        queue.jobs(where=JobFilter(args={"card": 1}))
    assert queue.update([job_id], priority=1).count == 1
    assert secret.update(where=JobFilter(args={"card": 1}), payload={"card": 2}).count == 1

    assert queue.jobs(where=JobFilter(headers={"rota-codec": ""})) == []
    assert queue.get_job(job_id).headers == {"trace": "1"}
    job = secret.claim_one()
    assert (job.payload, job.headers) == ({"card": 2}, {"trace": "1"})


def test_update_changes_only_the_payloads_of_a_transport(store: Any, transport: Any) -> None:
    """Contract: Q17, Q18."""
    transport.publish("a", {"n": 1})
    events = store.queue("events")

    for changes in {"priority": 1}, {"run_at": 1010}, {"move_to": "mail"}:
        with pytest.raises(ValueError, match="is a transport"):
            events.update(where=EVERY_JOB, **changes)
    assert events.update(where=EVERY_JOB, payload=lambda old: {"n": old["n"] + 1}).count == 1

    assert claimed(events) == [{"n": 2}]


def test_moved_job_keeps_its_id_history_key_and_output(store: Any, queue: Any, engine: Engine) -> None:
    """Contract: Q18."""
    target, handle = store.queue("bulk"), engine.queue("mail", {})
    ids = queue.enqueue_many([JobSpec(name, group="a", unique_key=name, unique_for=60) for name in ("dead", "retry")])
    dead, retry = handle.claim(ClaimRequest("worker", 2)).claims
    name = f"{rules.OUTPUT_PREFIX}kept"
    handle.save_output([OutputRow(retry, name, "line")])
    handle.settle([Settlement(dead, "fail", error="broken"), Settlement(retry, "retry", 0, "flaky")])
    before = queue.jobs()

    assert queue.update(where=EVERY_JOB, move_to="bulk", force=True).ids == ids

    assert target.jobs() == [replace(job, queue="bulk") for job in before]
    assert (queue.jobs(), queue.groups(), queue.find_key("dead"), queue.find_key("retry")) == ([], [], None, None)
    assert [target.enqueue("again", unique_key=key) for key in ("dead", "retry")] == ids
    assert engine.queue("bulk", {}).checkpoint_values(ids[1], [name]) == ["line"]
    assert handle.checkpoint_values(ids[1], [name]) == [None]
    assert drain(target) == ["retry"]


def test_move_leaves_out_what_it_would_break(store: Any, queue: Any) -> None:
    """Contract: Q18."""
    queue.start_batch([], then=JobSpec("callback"))
    queue.start_batch(["member"], then=JobSpec("later"))
    queue.signal(queue.enqueue("workflow"), "go", True)
    queue.enqueue("held", unique_key="k")
    store.queue("bulk").enqueue("holder", unique_key="k")
    free = queue.enqueue("free")

    result = queue.update(where=EVERY_JOB, move_to="bulk")

    assert result.ids == [free]
    assert {queue.get_job(job_id).payload: why.split(",")[0] for job_id, why in result.skipped.items()} == {
        "callback": "a batch's callback",
        "member": "a batch's member",
        "workflow": "a workflow",
        "held": "its unique key is held in queue 'bulk'",
    }


def test_holder_of_a_key_moves_only_by_force(store: Any, queue: Any) -> None:
    """Contract: Q18."""
    freed, holder, rival = queue.enqueue_many([JobSpec(key, unique_key=key) for key in "abc"])
    assert queue.claim_one().fail("broken")
    store.queue("bulk").enqueue("other", unique_key="c")

    result = queue.update(where=EVERY_JOB, move_to="bulk")

    assert (result.ids, result.skipped[holder].split(",")[0]) == ([freed], "holds a unique key")
    assert queue.enqueue("again", unique_key="b") == holder
    forced = queue.update(where=EVERY_JOB, move_to="bulk", force=True)
    assert (forced.ids, list(forced.skipped)) == ([holder], [rival])


def test_paused_group_moves_only_into_a_pause(store: Any, queue: Any, clock: ManualClock) -> None:
    """Contract: Q18."""
    target = store.queue("bulk")
    here, both, lapsed, free = queue.enqueue_many([JobSpec(group, group=group, unique_key=group) for group in "hblf"])
    for each, group, until in (queue, "h", None), (target, "h", 1010), (queue, "b", None), (target, "b", None):
        each.pause(group, until=until)
    queue.pause("l", until=1010)
    clock.advance(10)

    result = queue.update(where=EVERY_JOB, move_to="bulk", force=True)

    assert result.ids == [both, lapsed, free]
    assert result.skipped == {here: "its group is paused, but not in queue 'bulk'"}
    assert sorted(drain(target)) == ["f", "l"]


def test_ordered_group_moves_whole_or_not_at_all(store: Any) -> None:
    """Contract: Q18."""
    source, target = store.queue("old", ordered=True), store.queue("new", ordered=True)
    ids = source.enqueue_many([JobSpec(f"{group}{n}", group=group) for group in "rpw" for n in (1, 2)])
    target.enqueue("w3", group="w")
    assert source.claim_one().payload == "r1"

    unordered = source.update(where=EVERY_JOB, move_to="plain")
    result = source.update([*ids[1:3], *ids[4:]], move_to="new")

    assert set(unordered.skipped.values()) == {"part of an ordered group, and queue 'plain' is not ordered"}
    assert result.skipped == {
        ids[1]: "part of an ordered group that has a running job",
        ids[2]: "part of an ordered group, of which other jobs would stay",
    }
    assert drain(target) == ["w1", "w2", "w3"]


@pytest.mark.long
def test_ordered_group_beyond_a_chunk_moves_in_order(sync_store: rota.Store) -> None:
    """Contract: Q18."""
    source, target = sync_store.queue("old", ordered=True), sync_store.queue("new", ordered=True)
    target.pause()
    ids = source.enqueue_many([JobSpec(n, group="ab"[n % 3 == 0]) for n in range(2 * rules.CHUNK_SIZE)])

    assert source.update(where=EVERY_JOB, move_to="new").ids == ids

    target.resume()
    assert sorted(claimed(target)) == [0, 1]


def test_move_refuses_partitioned_queues(store: Any, queue: Any) -> None:
    """Contract: Q18."""
    wide = store.queue("wide", partitions=2)
    for source, name in (wide, "mail"), (queue, "wide"):
        job_id = source.enqueue(1)
        with pytest.raises(ValueError, match="another shard"):
            source.update([job_id], move_to=name)


def test_repair_changes_checkpoints_and_redrives_in_one_step(queue: Any, engine: Engine, clock: ManualClock) -> None:
    """Contract: F17."""
    job_id, handle, names = queue.enqueue("flow"), engine.queue("mail", {}), ["step:a", "step:b", "step:c"]
    for name in STARTED, "step:a", "step:b":
        handle.signal(job_id, name, "old")
    assert queue.claim_one().fail("first")
    stale = handle.get(job_id)
    clock.advance(1)
    queue.redrive([job_id])
    assert queue.claim_one().fail("second")
    values = {"step:b": None, "step:c": "new"}

    assert handle.repair(stale, values) is None
    assert (handle.get(job_id).state, handle.checkpoint_values(job_id, names)) == ("dead", ["old", "old", None])
    assert handle.repair(handle.get(job_id), values).id == job_id

    assert (claimed(queue), handle.checkpoint_values(job_id, names)) == (["flow"], ["old", None, "new"])


@pytest.mark.parametrize("is_deleted", [False, True])
def test_reopened_batch_signals_its_parent_again(
    store: Any, queue: Any, engine: Engine, clock: ManualClock, is_deleted: bool
) -> None:
    """Contract: F8."""
    parent, handle = store.queue("parents").enqueue("flow"), engine.queue("mail", {})

    def waking(name: str) -> NewBatch:
        headers = f'{{"{WAKE_HEADER}": "{parent} {name}"}}'
        return NewBatch("parents", {}, NewJob("0", rules.DEFAULT_JOB_OPTIONS, headers=headers), "settled")

    def signalled() -> set[str]:
        return {row.name for row in engine.queue("parents", {}).checkpoints([parent])}

    batch_id = handle.start_batch([NewJob("1", rules.DEFAULT_JOB_OPTIONS)] * 2, waking("first"))
    assert all(job.fail("broken") for job in queue.claim_batch("worker", 2))
    clock.advance(rules.BATCH_RETENTION / 1e6 if is_deleted else 0)
    engine.batches.maintain()
    assert (engine.batches.get(batch_id) is None) == is_deleted
    queue.redrive(where=rota.DeadLetterFilter())

    handle.reopen_batch(batch_id, 2, waking("second"))
    assert queue.claim_one().ack()
    assert signalled() == {"first"}
    assert queue.claim_one().ack()
    assert signalled() == {"first", "second"}
    handle.reopen_batch(batch_id, 2, waking("third"))
    assert signalled() == {"first", "second", "third"}
