"""Invariants under a clock that moves backward (C9), which the model does not cover."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass, field

import pytest

from model.adapter import JOB_OPTIONS, Clock
from rota.engines.protocol import Engine
from rota.model.rows import Claim, ClaimRequest, NewJob, Settlement

LIMIT = 2
_names = itertools.count(1)


@dataclass
class Lease:
    """A claim that was not settled, and the latest time since it was made."""

    claim: Claim
    latest: int

    @property
    def is_certainly_valid(self) -> bool:
        return self.claim.claim_expires_at >= self.latest


@dataclass
class Ledger:
    """The jobs and leases that the workers know about."""

    open: set[int] = field(default_factory=set)
    held: dict[int, Lease] = field(default_factory=dict)

    def claim(self, claims: list[Claim], now: int) -> None:
        for claim in claims:
            before = self.held.get(claim.id)
            assert claim.id in self.open
            assert before is None or not before.is_certainly_valid, "two valid claims"
            self.held[claim.id] = Lease(claim, now)
        for group in {claim.group for claim in claims} - {None}:
            running = [held for held in self.held.values() if held.claim.group == group and held.is_certainly_valid]
            assert len(running) <= LIMIT

    def move(self, now: int) -> None:
        for held in self.held.values():
            held.latest = max(held.latest, now)

    def settle(self, settlement: Settlement) -> None:
        del self.held[settlement.claim.id]
        if settlement.outcome == "ack":
            self.open.remove(settlement.claim.id)


@pytest.mark.parametrize("seeds", [range(6), pytest.param(range(6, 30), marks=pytest.mark.long)], ids=["few", "many"])
def test_no_job_is_lost_or_claimed_twice_when_the_clock_goes_back(engine: Engine, clock: Clock, seeds: range) -> None:
    """C9"""
    for seed in seeds:
        check(engine, clock, random.Random(seed))


def check(engine: Engine, clock: Clock, rng: random.Random) -> None:
    """Run one trace."""
    clock.begin()
    engine.resume()  # The store is shared, and another test's trace may have left it paused.
    queue = engine.queue(f"backward {next(_names)}", {"max_running_per_group": LIMIT})
    options = JOB_OPTIONS._replace(max_attempts=None)
    ledger = Ledger()
    for _ in range(80):
        operation = rng.choice(["enqueue", "claim", "claim", "settle", "settle", "heartbeat", "clock", "clock"])
        held = rng.choice([*ledger.held.values()]) if ledger.held else None
        if operation == "enqueue":
            job = NewJob("1", options, group=rng.choice([None, "a", "b"]), delay=rng.choice([None, 5]))
            ledger.open.add(queue.enqueue([job])[0].id)
        elif operation == "claim":
            ledger.claim(queue.claim(ClaimRequest("worker", rng.randint(1, 4))).claims, clock())
        elif operation == "clock":
            clock.time += rng.choice([-20, -11, -1, 1, 5, 11, 20])
            ledger.move(clock())
        elif operation == "heartbeat" and held is not None:
            (until,) = queue.heartbeat([held.claim], None)
            if until is not None:
                ledger.held[held.claim.id] = Lease(held.claim._replace(claim_expires_at=until), clock())
        elif operation == "settle" and held is not None:
            settlement = Settlement(held.claim, rng.choice(["ack", "retry", "release"]), delay=rng.choice([0, 5]))
            (valid,) = queue.settle([settlement])
            assert valid or not held.is_certainly_valid
            if valid:
                ledger.settle(settlement)

    clock.time += 1_000
    drained = []
    while claims := queue.claim(ClaimRequest("worker", 3)).claims:
        drained += [claim.id for claim in claims]
        assert all(queue.settle([Settlement(claim, "ack") for claim in claims]))
    assert sorted(drained) == sorted(ledger.open)
