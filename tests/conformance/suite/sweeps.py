"""A sweep removes what is due and nothing else, however much there is."""

from __future__ import annotations

import math
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import drain
from rota.model.rules import CHUNK_SIZE
from rota.testing.clock import ManualClock
from support.sample_queue import LATER, SOON, SampleQueue, control_queue


@pytest.mark.parametrize("kind", ["plain", "limited", "transport"])
def test_sweep_removes_only_what_is_due(sync_store: rota.Store, clock: ManualClock, kind: str) -> None:
    """The checkpoints of deleted jobs are left to the client. Contract: Q12, Q15, L7, L8."""
    sample = SampleQueue(sync_store, "mail", kind)
    with control_queue(clock, kind) as control:
        clock.advance(SOON - 0.000001)
        before = sample.contents()
        assert sample.engine.sweep() == 0
        assert sample.contents() == before

        clock.advance(0.000001)
        assert sample.engine.sweep() == control.engine.sweep() == 3

        after = sample.contents()
        changed = {label: job.reason for label, job in after["jobs"].items() if job != before["jobs"][label]}
        assert changed == dict.fromkeys(["expired", "expired while running", "expired while retrying"], "expired")
        assert before["jobs"].keys() - after["jobs"].keys() == {"done and past retention", "dead and past retention"}
        assert {key.unique_key for key in before["key"] ^ after["key"]} == {*changed, "gone with a free key"}
        assert {pause.group for pause in before["pause"] ^ after["pause"]} == {"pause ended"}
        assert after["orphans"] == [sample.ids["dead and past retention"], sample.ids["cancelled"]]
        assert (after["checkpoint"], after["rate"]) == (before["checkpoint"], before["rate"])
        assert sample.behaviour() == control.behaviour()


def test_sweep_keeps_a_key_that_was_taken_again(queue: Any, clock: ManualClock) -> None:
    """Contract: Q12, Q15."""
    queue.enqueue("first", unique_key="k", unique_for=10)
    assert queue.claim_one().ack()
    clock.advance(11)
    second = queue.enqueue("second", unique_key="k")

    queue.sweep_expired()

    assert queue.find_key("k") == second


def test_sweep_keeps_the_rate_of_an_empty_group(store: Any, clock: ManualClock) -> None:
    """Contract: Q12, L8, R2."""
    queue = store.queue("mail", rate_per_group="1/h")
    queue.enqueue("first", group="ada")
    assert drain(queue) == ["first"]
    clock.advance(3599)

    queue.sweep_expired()

    queue.enqueue("second", group="ada")
    assert queue.claim_one() is None


def test_sweep_ends_with_more_than_a_chunk_of_everything(rota_url: str, clock: ManualClock) -> None:
    """If it neither removed nor postponed what it finds, it would read the same chunk forever. Contract: Q12, C8."""
    readings_left = math.inf

    def now() -> float:
        # Every chunk reads the clock, so this turns an endless sweep into a failure.
        nonlocal readings_left
        readings_left -= 1
        assert readings_left > 0, "the sweep does not end"
        return clock.now()

    count = CHUNK_SIZE + 1
    with rota.open(rota_url, clock=now) as store:
        queue, neighbour = store.queue("mail", keep_dead=LATER, unique_for=1), store.queue("billing")
        neighbour.enqueue("charge")
        ids = queue.enqueue_many(rota.JobSpec(n, group=str(n), unique_key=str(n), expires=3600) for n in range(count))
        readings_left = 200

        def sweep_after(seconds: float) -> int:
            clock.advance(seconds)
            assert neighbour.sweep_expired() == 0
            return queue.sweep_expired()

        assert sweep_after(1) == 0  # Every `unique_for` ends just now, but the jobs still hold their keys.
        assert queue.find_key("0") == ids[0]

        assert sweep_after(3600) == count  # Every job has expired, which frees its key.
        assert queue.stats().dead == count
        assert queue.claim_one() is None

        assert sweep_after(SOON) == 0  # Every group is idle.
        assert sweep_after(LATER) == 0  # Every dead letter is past its retention.
        assert queue.jobs() == queue.groups() == []
