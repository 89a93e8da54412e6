"""Random jobs that releases with different types take turns to run, while an operator interferes.

After every action, each job must agree with the model in `rollouts.py` on its effects, state, attempts and wait.
Contract: F4, F7, F9, F16, F17, K10.
"""

import logging
import random
from collections import defaultdict
from contextlib import ExitStack
from datetime import UTC, datetime

import pytest

import rota
from rota.testing import ManualClock
from support.cli import Cli

from .rollouts import ADVANCES, DAY, FOREVER, KINDS, Expected, build_app, generate_calls

# Commands use the real clock. To them, every job is still delayed, and what they make ready is ready here too.
START = datetime(2200, 1, 1, tzinfo=UTC)
ENGINES = ["memory", "sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgresql", "valkey"))]
ACTIONS = "run_now", "redrive", "cancel", "update", "move", "replace", "record_step", "rewind", "replace_signal"


class Rollout:
    """A store with random jobs, and what is expected of them. A job's label is its position in `jobs`."""

    def __init__(self, seed, url, make_cli, stack):
        self.rng, self.clock = random.Random(seed), ManualClock(START)
        self.jobs, self.ids, self.queues, self.programs, self.effects = [], [], [], [], defaultdict(list)
        self.seen = set()
        """The kinds of waits and actions that have occurred."""
        self._make_cli, self._stack = make_cli, stack
        self._open(url)

    def _open(self, url):
        self.store = self._stack.enter_context(rota.open(url, clock=self.clock))
        self.cli = None if url.startswith("memory:") else self._make_cli(url)  # The CLI refuses a store in memory.
        self._apps = {}

    def queue(self, label):
        return self.store.queue(self.queues[label])

    def enqueue(self):
        calls, value = generate_calls(self.rng), self.rng.choice([1, 1, "text"])
        label, delay = len(self.jobs), self.rng.choice([0, 0, 0, 1.5 * DAY])
        self.jobs.append(Expected(calls, "text" if calls[0].kind == "plain" else value, self.clock.now() + delay))
        self.programs.append(calls)
        self.queues.append("default")
        self.ids.append(self._enqueue(label, delay=delay))

    def _enqueue(self, label, **options):
        payload = {"label": label, "value": self.jobs[label].argument}
        return self.queue(label).enqueue(payload, name="run", unique_key=str(label), keep_done=FOREVER, **options)

    def drain(self, release):
        if release not in self._apps:
            self._apps[release] = build_app(self.store, self.clock, release, self.programs, self.effects)
        pending = [label for label, job in enumerate(self.jobs) if job.state == "pending"]
        for job in self.jobs:
            job.run(release, self.clock.now())
        self._apps[release].drain(raises=False)
        for label in pending:
            self.check(label)

    def check(self, label):
        job, record = self.jobs[label], self.queue(label).get_job(self.ids[label])
        context = f"job {label}: {job}\n{record}"
        assert (self.effects[label], record.state if record else "gone") == (job.effects, job.state), context
        if job.state == "done":
            assert record.result == job.result, context
        elif job.state == "dead":
            self.seen.add("last attempt" if "ConnectionError" in record.last_error else "overdue")
        elif job.state == "pending":
            assert record.attempts == job.attempts, context
            explanation = self.queue(label).explain(record.id)
            if job.wait is None:
                assert "fit" not in explanation.reason, context
            elif job.due_at > self.clock.now() and not job.is_edited:
                assert "fit" in explanation.reason, context
                assert job.wait.call.name in explanation.reason, context
                assert explanation.since == pytest.approx(job.wait.since, abs=0.1, rel=0), context
                self.seen.add(job.wait.call.kind)

    def transfer(self, url, file=None):
        """Copy the store, or export it to a file and import that."""
        if file is None:
            self.cli.ok("copy", "--to", url)
        else:
            self.cli.ok("export", str(file))
            self._make_cli(url).ok("import", str(file))
        self._open(url)
        for label in range(len(self.jobs)):
            self.check(label)

    def play(self, rounds, size):
        for _ in range(rounds):
            while sum(job.state == "pending" for job in self.jobs) < size:
                self.enqueue()
            self.drain(frozenset(kind for kind in KINDS if self.rng.random() < 0.5))
            for label, job in enumerate(self.jobs):
                if actions := self.possible_actions(job):
                    self.act(label, self.rng.choice(actions))
            self.clock.advance(self.rng.choice(ADVANCES))

    def finish(self):
        """Deploy a release that fits everything, and give every job the signals and attempts that it needs."""
        for _ in range(30):
            for label, job in enumerate(self.jobs):
                if job.state == "dead":
                    self.act(label, self.redrive)
                while self.send in self.possible_actions(job):
                    self.act(label, self.send)
            self.clock.advance(2 * DAY)
            self.drain(frozenset(KINDS))
            if {job.state for job in self.jobs} <= {"done", "gone"}:
                break
        assert [job for name in self.store.queues() for job in self.store.queue(name).jobs("pending")] == []
        assert {job.state for job in self.jobs} <= {"done", "gone"}

    # What an operator or a producer does

    def possible_actions(self, job):
        """Return the choices for a job. `None` leaves it alone, so that many waits last."""
        if job.state != "pending":
            return [self.redrive, None] if job.state == "dead" else []
        kind = job.wait and job.wait.call.kind
        actions = [None] * 6 + [self.run_now]
        if not job.is_cancelled and self._unsent(job):
            actions += [self.send] * 6
        if kind and not job.is_cancelled and (job.is_plain or job.reached):
            actions += [self.cancel]
        if kind == "arguments" and job.is_plain:
            actions += [self.update, self.move, self.move, self.replace]
        if kind == "step":
            actions += [self.record_step] * 2
        if kind in ("step", "loop", "gather") and not job.is_cancelled:
            actions += [self.rewind] * 2
        if kind == "signal" and self.cli:
            actions += [self.replace_signal] * 3
        return actions if not job.is_edited else [None]

    def act(self, label, action):
        if action is not None:
            action(label, self.jobs[label], self.queue(label), self.ids[label])
            self.seen.add(action.__name__)
            self.check(label)

    def _unsent(self, job):
        return [call for call in job.calls if call.kind == "signal" and call not in job.values]

    def _make_ready(self, job):
        job.due_at = min(job.due_at, self.clock.now())

    def send(self, label, job, queue, job_id):
        call = self._unsent(job)[0]
        job.values[call] = self.rng.choice([2, "sent", "sent"])
        assert queue.signal(job_id, call.name, job.values[call])
        assert not queue.signal(job_id, call.name, 3)
        if call in job.deadlines:
            if job.due_at != job.deadlines[call]:  # It waits for something else, which a signal may or may not end.
                queue.run_now(job_id)
            self._make_ready(job)

    def run_now(self, label, job, queue, job_id):
        assert queue.run_now(job_id) == (job.due_at > self.clock.now())
        self._make_ready(job)

    def redrive(self, label, job, queue, job_id):
        assert queue.redrive([job_id]).ids == [job_id]
        job.state, job.attempts, job.due_at = "pending", 0, self.clock.now()

    def cancel(self, label, job, queue, job_id):
        assert queue.request_cancel(job_id)
        job.state, job.is_cancelled, job.attempts = "gone" if job.is_plain else "pending", True, 0
        self._make_ready(job)

    def update(self, label, job, queue, job_id):
        assert queue.update([job_id], payload=lambda old: old | {"value": 4}).ids == [job_id]
        job.argument, job.is_edited = 4, True

    def move(self, label, job, queue, job_id):
        self.queues[label] = "other" if queue.name == "default" else "default"
        assert queue.update([job_id], move_to=self.queues[label], force=True).ids == [job_id]

    def replace(self, label, job, queue, job_id):
        job.argument, job.is_edited = 5, True
        assert self._enqueue(label, on_conflict="replace") == job_id
        self._make_ready(job)

    def record_step(self, label, job, queue, job_id):
        assert queue.redrive([job_id], step=job.wait.call.name, value=6).ids == [job_id]
        job.values[job.wait.call], job.is_edited = 6, True
        self._make_ready(job)

    def rewind(self, label, job, queue, job_id):
        assert queue.redrive([job_id], from_step=job.wait.call.name, force=True).ids == [job_id]
        for call in job.calls_from(job.wait.call):
            if call.kind != "signal" or call not in job.values:
                job.values.pop(call, None)
                job.deadlines.pop(call, None)
        job.is_edited = True
        self._make_ready(job)

    def replace_signal(self, label, job, queue, job_id):
        call, *later = job.calls_from(job.wait.call)
        command = "signal", str(job_id), call.name, "7"
        if self.cli(*command).code:
            assert job.reached.intersection(later), job
            self.cli.ok(*command, "--force")
        else:
            assert not [other for other in later if other in job.values and other.kind != "signal"], job
        job.values[call], job.is_edited = 7, True
        self._make_ready(job)


def play(seed, url, tmp_path, make_cli, rounds, size):
    """Return what has occurred. A durable store gets its jobs from a SQLite file, and passes them on to another."""
    first, last = (f"sqlite:///{tmp_path}/{name}.db?durability=normal" for name in ("first", "last"))
    is_durable = not url.startswith("memory:")
    with ExitStack() as stack:
        rollout = Rollout(seed, first if is_durable else url, make_cli, stack)
        rollout.play(rounds // 6, size)
        if is_durable:
            rollout.transfer(url)
        rollout.play(rounds * 4 // 6, size)
        if is_durable:
            rollout.transfer(last, tmp_path / "export.jsonl")
        rollout.play(rounds // 6, size)
        rollout.finish()
    return rollout.seen


@pytest.fixture
def make_cli(capsys, monkeypatch, caplog):
    caplog.set_level(logging.CRITICAL, "rota")  # Formatting every failure's traceback would take most of the time.
    return lambda url: Cli(url, capsys, monkeypatch)


@pytest.mark.parametrize("engine", ENGINES)
def test_jobs_wait_for_a_release_that_fits(url, tmp_path, make_cli, seed):
    seen = play(seed, url, tmp_path, make_cli, rounds=18, size=8)

    assert len(seen & set(KINDS)) >= 3


@pytest.mark.long
@pytest.mark.parametrize("engine", ENGINES)
def test_a_long_rollout_has_every_kind_of_wait_and_action(url, engine, tmp_path, make_cli):
    rounds, size = (90, 20) if engine == "memory" else (42, 14)

    seen = play(2, url, tmp_path, make_cli, rounds, size)

    assert seen >= {*KINDS, *ACTIONS, "last attempt", "overdue"} - ({"replace_signal"} if engine == "memory" else set())
