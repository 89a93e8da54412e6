"""A random workflow keeps its guarantees, whatever happens before any one of its worker's store calls.

Contract: F16, F18, F19, F20, F21, O2. `ROTA_TEST_SCALE=10` runs ten times as many random programs.
"""

import contextvars
import itertools
import logging
import os
import random
import threading
from collections import Counter
from concurrent.futures import Future
from contextlib import ExitStack, closing, suppress

import pytest

import rota
from support.faults import Faults

from .agents import CHAT, LEASE, PRICE, Crash, Log, build_app, generate
from .incidents import TickingClock

SCALE = int(os.environ.get("ROTA_TEST_SCALE", "1"))
DISRUPTIONS = "crash", "expire", "take_over", "cancel", "send"
IDLE = {"claim", "sweep", "delete_orphans"}
TICK = 70
RATE, SECONDS_PER_UNIT = "1/m burst 1", 60  # Each call leaves the tenant's quota in debt.


class Observer(Faults):
    """Calls `before` ahead of each operation on a queue, and adds up the charges."""

    def __init__(self, store, log, before):
        self._log, self._before = log, before
        super().__init__(store)

    def wrap(self, name, operation):
        def call(*args, **kwargs):
            self._before(name)
            result = operation(*args, **kwargs)
            if name == "spend" and (result == 0 or args[1] < 0):
                self._log.charged[args[0]] += args[1]
            return result

        return call


def elsewhere(function):
    """Call a function outside the running job and its event loop."""
    future = Future()

    def run():
        try:
            future.set_result(function())
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=run, context=contextvars.Context()).start()
    return future.result()


class Trial:
    """One job of a random program, amid a random deployment, messages and perhaps a cancellation.

    Attributes:
        operations: The store calls that the worker has made.
        disrupted: The numbers of the runs that may have lost their lease.
        accepted: The messages that `send` has accepted, by key.
    """

    def __init__(self, stores, clock, seed, disruption=None, position=None):
        self.rng, self.clock, self.log = random.Random(seed), clock, Log(clock)
        self.program, self.is_async = generate(self.rng), self.rng.random() < 0.5
        self.releases = self.rng.choice([[2], [2, 1, 1], [1], [1, 2, 1]])
        self.messages = [self.rng.choices("abc", k=self.rng.choice([0, 0, 1, 2])) for _ in range(3)]
        self.cancel_at = self.rng.choice([None] * 12 + [1, 2, 3])
        self.disruption, self.position = disruption, position
        self.operations, self.disrupted, self.accepted, self.refused = [], set(), {}, set()
        self.cancelled_in, self.started_at = None, clock.now()
        self._stores, self._apps, self._stack, self._last_run = stores, {}, ExitStack(), 0

    def app(self, worker, version):
        if (worker, version) not in self._apps:
            app, task = build_app(self._stores[worker], self.log, self.program, version, self.is_async)
            self._apps[worker, version] = self._stack.enter_context(closing(app)), task
        return self._apps[worker, version]

    def run(self):
        """Run the job until it has ended, and check it."""
        store = self._stores["client"]
        self.queue = store.queue("default")
        store.set_limit("shared", rate="1000/s")
        store.set_limit("tenant", rate=RATE)
        with self._stack:
            self.result = self.app("client", 2)[1].enqueue()
            for tick in range(100):
                for key in self.messages[tick] if tick < len(self.messages) else ():
                    self.send(key)
                if tick == self.cancel_at:
                    self.cancel()
                self.drain("worker", self.releases[tick] if tick < len(self.releases) else 2)
                self.job = self.queue.get_job(self.result.id)
                if self.job is None or self.job.state in ("done", "dead"):
                    return self.check()
                self.clock.advance(TICK)
        raise AssertionError("the job does not end")

    def drain(self, worker, version):
        for _ in range(200):
            self.log.run = self._last_run = self._last_run + 1
            with suppress(Crash):
                has_run = self.app(worker, version)[0].drain_one(raises=False)
            if self.log.has_crashed:
                self.log.has_crashed = False
                del self._apps[worker, version]
                return
            if not has_run:
                return
        raise AssertionError("the job spins")

    def before(self, worker, operation):
        if threading.current_thread().name == "rota-output":  # It goes by the real time, so its calls have no position.
            if self.log.has_crashed:
                raise rota.EngineUnavailable("the worker has crashed")
            return
        if worker == "worker" and not self.log.has_crashed:
            self.operations.append(operation)
            if len(self.operations) - 1 == self.position:
                elsewhere(getattr(self, self.disruption))
        if self.log.has_crashed:
            raise Crash

    # Disruptions

    def crash(self):
        self.disrupted.add(self.log.run)
        self.log.has_crashed = True

    def expire(self):
        self.disrupted.add(self.log.run)
        self.clock.advance(LEASE + 1)

    def take_over(self):
        """Freeze the worker until its lease has expired and another worker has done all it can."""
        run = self.log.run
        self.expire()
        self.drain("rival", 2)
        self.log.run = run

    def cancel(self):
        if self.result.cancel() and self.cancelled_in is None:
            self.cancelled_in = self.log.run

    def send(self, key="unexpected"):
        text = f"{key} {self.clock.now_microseconds()}"
        if not self.result.send(CHAT, text, key=key):
            self.refused.add(key)
        elif key not in self.accepted:
            self.accepted[key] = text
            if self.refused:
                self.log.faults.append(f"the inbox took {key} after it had closed")

    # Guarantees

    def check(self):
        """Return how the job has ended."""
        assert self.log.faults == []
        ending = self.check_ending()
        self.check_messages(ending)
        self.check_calls()
        self.check_quotas()
        self.check_versions()
        self.check_compensation(ending)
        self.check_stream()
        return ending

    def check_ending(self):
        if self.job is None:
            assert self.cancelled_in is not None
            return "cancelled"
        if self.job.state == "done":
            return "done"
        if "returned without reading" in self.job.last_error:
            return "unread message"
        assert any(cause in self.job.last_error for cause in ("gives up", "Declined", "WorkerLost")), self.job
        return "failed"

    def check_messages(self, ending):
        """Every run reads the accepted messages in order. Only a dead letter or a cancellation leaves any unread."""
        accepted = list(self.accepted.values())
        for reading in self.log.readings:
            assert reading == [*accepted, None][: len(reading)]
        longest = max(self.log.readings, key=len, default=[])
        assert not self.refused & self.accepted.keys() or self.job is None
        if self.cancelled_in is None:
            if ending in ("done", "unread message"):
                assert (len(longest) >= len(accepted)) == (ending == "done")
            assert not self.refused or None in longest or ending == "done"
        if self.job is not None:
            signals = [step for step in self.queue.steps(self.job.id) if (step.kind, step.state) == ("signal", "done")]
            assert [step.value for step in sorted(signals, key=lambda step: step.name)] == accepted
            assert all(self.result.send(CHAT, "again", key=key) for key in self.accepted)
        if ending == "done":
            assert not self.result.send(CHAT, "late", key="late")

    def check_calls(self):
        """Only a lost lease repeats a success, and nothing takes a step over its limit or fails it early."""
        log = self.log
        for name in {call.name for call in log.calls}:
            calls = log.calls_of(name)
            step, settled = calls[0].step, [call for call in calls if call.run not in self.disrupted]
            assert len(calls) <= (step.max_attempts or len(calls)), name
            assert sum(call.has_succeeded or step.is_fatal for call in settled) <= 1, name
            assert len({call.job_id for call in calls}) == 1, name
        for name, values in log.values.items():
            (value,) = values
            assert (log.calls[value].name, log.calls[value].has_succeeded) == (name, True)
        for name, step in log.failures.items():
            failed = sum(not call.has_succeeded for call in log.calls_of(name))
            assert (step.is_fatal and failed) or failed + len(self.disrupted) >= (step.max_attempts or 3), name
        if self.cancelled_in is not None and self.disruption != "take_over":
            late = [call.name for call in log.calls if call.run > self.cancelled_in and call.version]
            assert all(name.startswith("undo") for name in late), late

    def check_quotas(self):
        """No call starts while the quota is in debt, and waiting costs nothing."""
        calls = [call for call in self.log.calls if call.step.spends]
        for index, call in enumerate(calls):
            assert call.at - self.started_at >= (index * PRICE - 1) * SECONDS_PER_UNIT, call
        wasted = 2 if self.disrupted or self.cancelled_in is not None else 0  # Up to one call of each parallel step.
        assert max(self.log.charged.values()) <= PRICE * (len(calls) + wasted)

    def check_versions(self):
        paths = {int(call.name.partition(" v")[2][0]) for call in self.log.calls}
        assert len(paths) <= 1
        assert self.disrupted or paths <= {self.releases[0]}

    def check_compensation(self, ending):
        """A saga undoes every effect, and only afterwards. A worker without its lease may have had others."""
        calls = [call for call in self.log.calls if call.has_succeeded]
        undoing = {call.name.removeprefix("undo ") for call in calls if call.name.startswith("undo")}
        if ending in ("done", "unread message"):
            assert not undoing
            return
        standing = set()
        for call in calls:
            if call.name.startswith("undo"):
                standing.discard(call.name.removeprefix("undo "))
            elif call.run not in self.disrupted:
                standing.add(call.name)
        assert not standing

    def check_stream(self):
        """The stream has no repeats, and has whatever a finished step or an undisrupted run has emitted."""
        if self.job is None:
            return
        streamed, calls = [], dict(enumerate(self.log.calls))
        with suppress(rota.JobDead):
            for entry in self.result.stream(follow=False):
                streamed.append(entry.value)
        emitted = {value for value, call in calls.items() if call.has_succeeded and call.version}
        certain = {value for value in emitted if calls[value].run not in self.disrupted}
        assert streamed == sorted(set(streamed))
        assert certain.union(*self.log.values.values()) & emitted <= set(streamed) <= emitted


def run_trial(url, seed, disruption=None, position=None):
    """Return a checked trial, and how its job has ended."""
    clock, stores = TickingClock(), {}
    trial = Trial(stores, clock, seed, disruption, position)
    with ExitStack() as stack:
        for name in ("client", "worker", "rival")[: 2 + (disruption == "take_over")]:
            stores[name] = stack.enter_context(rota.open(url, clock=clock))
            if name != "client":
                Observer(stores[name], trial.log, lambda operation, name=name: trial.before(name, operation))
        stack.callback(stores["client"].session.engine.transfer.clear)
        try:
            return trial, trial.run()
        except Exception as error:
            error.add_note(f"run_trial(url, {seed}, {disruption!r}, {position}): {trial.program}")
            error.add_note(f"Store calls: {trial.operations}\nCalls: {[call.name for call in trial.log.calls]}")
            raise


def play(url, seed, disruptions=DISRUPTIONS, limit=None):
    """Try each disruption before each store call of a program, or `limit` of those. Count the endings."""
    trial, ending = run_trial(url, seed)
    # Between two runs, one position is as good as another.
    pairs = enumerate(itertools.pairwise([None, *trial.operations]))
    cases = list(itertools.product(disruptions, [position for position, pair in pairs if not set(pair) <= IDLE]))
    cases = random.Random(seed).sample(cases, min(limit or len(cases), len(cases)))
    return Counter([ending, *(run_trial(url, seed, *case)[1] for case in cases)])


@pytest.fixture(autouse=True)
def quiet(caplog):
    caplog.set_level(logging.CRITICAL, "rota")  # Formatting every failure's traceback would take most of the time.


# Most faults show at only one position, which a sample would miss. These programs are small enough to try them all.
@pytest.mark.parametrize("engine", ["memory"])
@pytest.mark.parametrize("disruption", DISRUPTIONS)
@pytest.mark.parametrize(
    "seed",
    [
        pytest.param(43, id="a return with an open inbox"),
        pytest.param(121, id="a step with one attempt"),
        pytest.param(86, id="a DAG", marks=pytest.mark.long),
        pytest.param(87, id="a DAG in a shield", marks=pytest.mark.long),
    ],
)
def test_a_disruption_before_each_store_call(url, seed, disruption):
    play(url, seed, [disruption])


@pytest.mark.parametrize("engine", ["memory"])
@pytest.mark.parametrize("seed", range(30))
def test_a_random_disruption(url, seed):
    play(url, seed, limit=1)


@pytest.mark.long
@pytest.mark.parametrize("engine", ["memory"])
@pytest.mark.parametrize("part", range(SCALE))
def test_random_disruptions_of_many_programs(url, part):
    endings = sum((play(url, 1000 + 30 * part + index, limit=3) for index in range(30)), Counter())

    assert endings.keys() == {"done", "failed", "cancelled", "unread message"}


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_random_disruptions_on_a_durable_engine(url):
    for seed in range(2 * SCALE):
        play(url, seed, limit=2)
