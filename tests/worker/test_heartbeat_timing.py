"""The pace of a real worker's heartbeat, on simulated time. Contract: K8."""

from __future__ import annotations

import random
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from rota.utils.timeouts import reply_timeout
from rota.worker.heartbeat import Heartbeat
from support.faults import Faults
from support.wait import FOREVER, until
from support.workers import MEMORY, HandlerApp, record

pytestmark = MEMORY


class Simulation:
    """A running job. Its heartbeat has no thread: the test takes the steps, and moves the clock instead of waiting."""

    def __init__(self, store: rota.Store, clock: ManualClock) -> None:
        self.clock, self.faults, self.queue = clock, Faults(store), store.queue("short")
        self.job_id = self.queue.enqueue("job")
        self.heartbeat: Heartbeat
        self.steps = 0

    def run(self, seconds: float) -> None:
        end = self.clock.now() + seconds
        while self.clock.now() < end:
            self.steps += 1
            assert self.steps < 5_000, "the heartbeat hardly pauses"
            self.clock.advance(self.heartbeat._try_step())

    def delay_reply(self, seconds: float) -> Exception | None:
        """Let time pass as an engine would while it waits for the server."""
        self.clock.advance(min(seconds, reply_timeout.get()))
        return rota.OutcomeUnknown("no reply") if seconds > reply_timeout.get() else None

    @property
    def has_lease(self) -> bool:
        job = record(self.queue, self.job_id)
        return job.attempts == 1 and (job.claim_expires_at or 0) > self.clock.now()


@pytest.fixture
def simulate(
    manual_store: rota.Store, clock: ManualClock, running: Any, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[[float], Simulation]]:
    """Start a job with a lease of this length, in a worker whose other queue has much longer leases."""
    simulation, proceed = Simulation(manual_store, clock), threading.Event()
    monkeypatch.setattr(Heartbeat, "start", lambda heartbeat: setattr(simulation, "heartbeat", heartbeat))
    monkeypatch.setattr("rota.worker.service.random", random.Random(1))
    for module in ("consumer", "dispatcher", "heartbeat", "watchdog"):
        monkeypatch.setattr(f"rota.worker.{module}.monotonic", clock.now)

    def start(visibility: float) -> Simulation:
        app = HandlerApp(manual_store)
        app.handles("short", visibility=visibility)(lambda payload: proceed.wait(FOREVER))
        app.handles("long", visibility=86_400)(print)
        running(app)
        until(lambda: hasattr(simulation, "heartbeat") and any(queue.running for queue in app.health().queues))
        return simulation

    yield start
    proceed.set()


@pytest.mark.parametrize("visibility", [0.5, 3, 30])
def test_lease_is_renewed_about_four_times_in_its_length(simulate: Any, visibility: float) -> None:
    simulation = simulate(visibility)
    simulation.run(10 * visibility)
    assert simulation.has_lease
    assert 30 <= simulation.faults.calls["heartbeat"] <= 40


@pytest.mark.parametrize(("visibility", "outage"), [(0.5, 0.3), (3, 1.8), (30, 20)])
def test_lease_survives_an_outage_whenever_it_begins(simulate: Any, visibility: float, outage: float) -> None:
    simulation = simulate(visibility)
    for percent in range(10, 50, 2):
        ends_at = simulation.clock.now() + outage
        simulation.faults.fails["heartbeat"] = lambda args, ends_at=ends_at: (
            rota.EngineUnavailable("gone") if simulation.clock.now() < ends_at else None
        )
        simulation.run(outage + visibility * percent / 100)
        assert simulation.has_lease


@pytest.mark.parametrize(("visibility", "silent_connections"), [(3, 1), (30, 3)])
def test_renewal_leaves_a_silent_connection_in_time(simulate: Any, visibility: float, silent_connections: int) -> None:
    simulation, delays = simulate(visibility), iter([FOREVER] * silent_connections)
    simulation.faults.fails["heartbeat"] = lambda args: simulation.delay_reply(next(delays, 0))
    simulation.run(2 * visibility)
    assert simulation.has_lease


@pytest.mark.parametrize(("visibility", "latency"), [(3, 0.9), (30, 4)])
def test_renewal_waits_for_a_slow_reply(simulate: Any, visibility: float, latency: float) -> None:
    simulation = simulate(visibility)
    simulation.faults.fails["heartbeat"] = lambda args: simulation.delay_reply(latency)
    simulation.run(2 * visibility)
    assert simulation.has_lease


def test_lost_lease_is_not_renewed_again(simulate: Any) -> None:
    simulation = simulate(30)
    simulation.queue.cancel(simulation.job_id)
    simulation.run(25)
    assert simulation.faults.calls["heartbeat"] == 1
