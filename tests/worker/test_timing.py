"""The pace of a real worker's renewals and settlements, on simulated time. Contract: K7, K8."""

from __future__ import annotations

import math
import random
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import rota
from rota.model.rows import ClaimResult
from rota.testing import ManualClock
from rota.utils.timeouts import reply_timeout
from rota.worker.completer import Completer
from rota.worker.heartbeat import Heartbeat
from rota.worker.service import Service
from support.faults import Faults
from support.wait import FOREVER, until
from support.workers import MEMORY, HandlerApp, counts, logged, record

pytestmark = MEMORY

DOWN = rota.EngineUnavailable("the connection is gone")
TICK = 2e-6


class Simulation:
    """A worker whose heartbeat and completer have no threads. `run` takes their steps, and moves the clock between."""

    def __init__(self, store: rota.Store, clock: ManualClock) -> None:
        self.clock, self.faults, self.app = clock, Faults(store), HandlerApp(store)
        self.queue = store.queue("q", max_attempts=1)
        self.due_at: dict[Service, float] = {}
        self.proceed = threading.Event()

    def add(self, service: Service) -> None:
        self.due_at[service] = self.clock.now()

    def start_job(self) -> int:
        """Enqueue a job that keeps running."""
        job_id = self.queue.enqueue("slow")
        until(lambda: any(queue.running for queue in self.app.health().queues))
        return job_id

    def finish_jobs(self, count: int) -> list[int]:
        """Enqueue jobs, and wait until their outcomes are ready to be stored."""
        expected = self.app.health().unrecorded + count
        job_ids = self.queue.enqueue_many(range(count))
        until(lambda: self.app.health().unrecorded == expected)
        self.wake_completer()
        return job_ids

    def wake_completer(self) -> None:
        self.add(next(service for service in self.due_at if isinstance(service, Completer)))

    def run(self, seconds: float) -> int:
        """Return the number of steps."""
        end = self.clock.now() + seconds
        for steps in range(2_000):
            service = min(self.due_at, key=self.due_at.__getitem__)
            self.clock.advance(max(min(self.due_at[service], end) - self.clock.now(), 0))
            if self.due_at[service] > end:
                return steps
            interval = service._try_step()
            self.due_at[service] = math.inf if interval is None else self.clock.now() + interval + TICK
        pytest.fail("a service hardly pauses")

    def fail_for(self, operation: str, seconds: float) -> None:
        end = self.clock.now() + seconds
        self.faults.fails[operation] = lambda args: DOWN if self.clock.now() < end else None

    def delay_reply(self, seconds: float) -> Exception | None:
        """Let time pass, as an engine does while it waits for the server."""
        self.clock.advance(min(seconds, reply_timeout.get()))
        return rota.OutcomeUnknown("no reply") if seconds > reply_timeout.get() else None

    def has_lease(self, job_id: int) -> bool:
        return (record(self.queue, job_id).claim_expires_at or 0) > self.clock.now()


Simulate = Callable[[float], Simulation]


@pytest.fixture
def simulate(
    manual_store: rota.Store, clock: ManualClock, running: Any, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Simulate]:
    """Start a worker with leases of this many seconds. Its other queue has much longer ones."""
    worker = Simulation(manual_store, clock)
    for service in (Heartbeat, Completer):
        monkeypatch.setattr(service, "start", lambda service: worker.add(service))
    monkeypatch.setattr("rota.worker.service.random", random.Random(1))
    for module in ("completer", "consumer", "dispatcher", "heartbeat", "watchdog"):
        monkeypatch.setattr(f"rota.worker.{module}.monotonic", clock.now)

    def start(visibility: float) -> Simulation:
        worker.app.handles("q", visibility=visibility)(lambda payload: payload == "slow" and worker.proceed.wait())
        worker.app.handles("other", visibility=86_400)(print)
        running(worker.app)
        until(lambda: len(worker.due_at) == 2)
        return worker

    yield start
    worker.faults.fails.clear()
    worker.proceed.set()
    for service in worker.due_at:
        Service.start(service)


# Renewals


@pytest.mark.parametrize("visibility", [0.5, 3, 30])
def test_lease_is_renewed_about_four_times_in_its_length(simulate: Simulate, visibility: float) -> None:
    worker = simulate(visibility)
    job_id = worker.start_job()
    worker.run(10 * visibility)
    assert worker.has_lease(job_id)
    assert 30 <= worker.faults.calls["heartbeat"] <= 40


@pytest.mark.parametrize(("visibility", "outage"), [(0.5, 0.3), (3, 1.8), (30, 20)])
def test_lease_survives_an_outage_whenever_it_begins(simulate: Simulate, visibility: float, outage: float) -> None:
    worker = simulate(visibility)
    job_id = worker.start_job()
    for percent in range(10, 50, 2):
        worker.fail_for("heartbeat", outage)
        worker.run(outage + visibility * percent / 100)
        assert worker.has_lease(job_id)


@pytest.mark.parametrize(("visibility", "connections"), [(3, 1), (30, 3)])
def test_renewal_leaves_silent_connections_in_time(simulate: Simulate, visibility: float, connections: int) -> None:
    worker, delays = simulate(visibility), iter([FOREVER] * connections)
    job_id = worker.start_job()
    worker.faults.fails["heartbeat"] = lambda args: worker.delay_reply(next(delays, 0))
    worker.run(2 * visibility)
    assert worker.has_lease(job_id)


@pytest.mark.parametrize(("visibility", "latency"), [(3, 0.9), (30, 4)])
def test_renewal_waits_for_a_slow_reply(simulate: Simulate, visibility: float, latency: float) -> None:
    worker = simulate(visibility)
    job_id = worker.start_job()
    worker.faults.fails["heartbeat"] = lambda args: worker.delay_reply(latency)
    worker.run(2 * visibility)
    assert worker.has_lease(job_id)


def test_lost_lease_is_not_renewed_again(simulate: Simulate) -> None:
    worker = simulate(30)
    worker.queue.cancel(worker.start_job())
    worker.run(25)
    assert worker.faults.calls["heartbeat"] == 1


def test_idle_worker_wakes_once_a_second(simulate: Simulate) -> None:
    worker = simulate(30)
    worker.finish_jobs(1)
    assert worker.run(60) <= 62
    assert counts(worker.app) == {"acked": 1}


# Settlements


def test_settlement_waits_for_a_slow_reply(simulate: Simulate) -> None:
    worker = simulate(30)
    worker.faults.fails["settle"] = lambda args: worker.delay_reply(20)
    worker.finish_jobs(1)
    worker.run(1)
    assert counts(worker.app) == {"acked": 1}


@pytest.mark.parametrize("outage", [0.01, 20])
def test_settlements_back_off_during_an_outage(simulate: Simulate, caplog: Any, outage: float) -> None:
    worker = simulate(30)
    worker.fail_for("settle", outage)
    worker.finish_jobs(7)
    worker.run(outage)
    assert worker.app.health().store_failing_since is not None
    assert worker.faults.calls["settle"] <= 2 * outage + 1

    worker.run(1)
    assert counts(worker.app) == {"acked": 7}
    assert not logged(caplog, "settlement_failed")


def test_settlements_are_given_up_after_one_lease(simulate: Simulate, caplog: Any) -> None:
    worker = simulate(30)
    worker.fail_for("settle", FOREVER)
    job_ids = worker.finish_jobs(7)
    worker.run(29)
    assert not logged(caplog, "settlement_failed")

    worker.run(2)
    assert sorted(log.job_ids for log in logged(caplog, "settlement_failed")) == [[job_id] for job_id in job_ids]


@pytest.mark.parametrize(("locked_for", "delay"), [(0.001, 0.005), (0.1, 0.1), (20, 0.25)])
def test_locked_job_is_settled_soon_after_the_commit(
    simulate: Simulate, manual_store: rota.Store, locked_for: float, delay: float
) -> None:
    worker = simulate(30)
    (job_id,) = worker.finish_jobs(1)
    with manual_store.transaction() as tx:
        worker.queue.signal(job_id, "approved", True, tx=tx)
        worker.run(locked_for)
    assert worker.faults.calls["settle"] <= 4 * locked_for + 7

    worker.run(delay)
    assert counts(worker.app) == {"acked": 1}


def test_job_that_stays_locked_is_given_up_once(simulate: Simulate, manual_store: rota.Store, caplog: Any) -> None:
    worker = simulate(30)
    (job_id,) = worker.finish_jobs(1)
    with manual_store.transaction() as tx:
        worker.queue.signal(job_id, "approved", True, tx=tx)
        worker.run(40)
    assert [log.job_ids for log in logged(caplog, "settlement_failed")] == [[job_id]]
    assert "completer" not in {log.service for log in logged(caplog, "store_unavailable")}


def test_shard_outage_affects_only_its_own_jobs(simulate: Simulate, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each job is in a partition of its own, and the first one's shard is down. Contract: K14."""
    worker = simulate(30)
    engine = worker.queue.context.engine.__class__
    claim = engine.claim

    def claim_from_partitions(*args: Any) -> ClaimResult:
        result = claim(*args)
        return result._replace(partitions=[each.id for each in result.claims])

    monkeypatch.setattr(engine, "claim", claim_from_partitions)
    stranded, healthy = worker.queue.enqueue_many(["slow"] * 2)
    worker.faults.fails["heartbeat"] = lambda args: DOWN if stranded in [each.id for each in args[0]] else None
    worker.faults.fails["settle"] = lambda args: DOWN if stranded in [each.claim.id for each in args[0]] else None
    until(lambda: sum(queue.running for queue in worker.app.health().queues) == 2)
    worker.run(20)
    assert record(worker.queue, healthy).claim_expires_at > record(worker.queue, stranded).claim_expires_at

    worker.proceed.set()
    until(lambda: worker.app.health().unrecorded == 2)
    worker.wake_completer()
    worker.run(1)
    assert counts(worker.app) == {"acked": 1}
    assert not any(service.failing_since for service in worker.due_at)

    worker.faults.fails.clear()
    worker.run(1)
    assert counts(worker.app) == {"acked": 2}
