"""Random traces whose store is then stopped, and copied to the other engines."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from model.adapter import Clock
from model.checker import Checker, Step
from model.engines import ENGINES, temporary_engine
from model.queries import Model
from model.state import Job
from model.traces import Trace
from rota.client import transfer
from rota.engines.protocol import Engine
from transfer.stores import engine_snapshot


class StoppedTrace(Trace):
    """Leaves its jobs in the store, and ends as soon as every lease has expired."""

    def drain(self) -> None:
        clock = self.checker.clock
        deadlines = [job.claim_expires_at for job in self.checker.model.live() if job.state == "processing"]
        self.play(Step("at", (max([clock(), *deadlines]) + 1 - clock.start,)))


@pytest.fixture
def engines(clock: Clock, warm_postgres_url: str, valkey_url: str) -> Iterator[dict[str, Engine]]:
    """An empty store of each engine, by name."""
    urls = {"postgresql": warm_postgres_url, "valkey": valkey_url}
    with ExitStack() as stack:
        yield {name: stack.enter_context(temporary_engine(name, clock, urls.get(name, ""))) for name in ENGINES}


@pytest.mark.parametrize("rounds", [range(2), pytest.param(range(2, 9), marks=pytest.mark.long)], ids=["few", "many"])
@pytest.mark.parametrize("transport", [False, True], ids=["queue", "transport"])
@pytest.mark.parametrize("source_name", ENGINES)
def test_stopped_store_can_be_copied(
    engines: dict[str, Engine], clock: Clock, source_name: str, transport: bool, rounds: range
) -> None:
    """Contract: M1, M2."""
    source = engines.pop(source_name)
    # Each source gets other traces, since every trace reaches the remaining engines as a copy.
    for seed in (number * len(ENGINES) + ENGINES.index(source_name) for number in rounds):
        print(f"seed {seed}")  # pytest shows this if the test fails.
        trace = StoppedTrace(seed, transport=transport)
        checker = Checker(source, clock, trace.options)
        trace.run(checker)
        if any(prevents_a_copy(checker.model, job) for job in lost_last_attempts(checker.model)):
            for target in engines.values():
                with pytest.raises(ValueError, match="last attempt: run a worker briefly"):
                    transfer.copy(source, target)
            run_a_worker_briefly(checker)

        # A dump still lists the unique key of a lost last attempt, so keys are compared with the model instead.
        contents = engine_snapshot(source, skip=["key"])
        for target in engines.values():
            transfer.copy(source, target)
            assert engine_snapshot(target, skip=["key"]) == contents, target.url
            check_order_and_keys(checker, target)
            target.transfer.clear()
        source.transfer.clear()


def lost_last_attempts(model: Model) -> list[Job]:
    return [job for job in model.live() if job.state == "processing" and model.is_exhausted(job)]


def prevents_a_copy(model: Model, job: Job) -> bool:
    """Return whether dead-lettering a job would affect a batch or pause a group (M2)."""
    return job.batch is not None or (job.group is not None and model.options.on_dead == "pause")


def run_a_worker_briefly(checker: Checker) -> None:
    checker.sweep()
    checker.settle(*({"outcome": "ack", "job": claim.id} for claim in checker.claim("ada").claims))


def check_order_and_keys(checker: Checker, target: Engine) -> None:
    """Compare a copy's claim order and unique keys with the model's, once lost last attempts are dead letters (M1)."""
    model, queue = checker.model.copy(), target.queue(checker.actual.queue.name, {})
    for job in lost_last_attempts(model):
        model.dead_letter(job, "max attempts exceeded")
    ids = {model_id: checker.actual.ids[label] for model_id, label in checker.expected.labels.items()}

    assert [job.id for job in queue.peek(1000)] == [ids[job.id] for job in model.peek(1000)], target.url
    for key in model.keys:
        assert queue.find_key(key) == ids.get(model.holder(key)), target.url
    assert (queue.overrides(), queue.stats().store_pause) == (model.overrides(), model.active_store_pause()), target.url
    records, _ = target.transfer.dump("key", None, 1000)
    for record in records:
        if record.queue == queue.name:
            assert (record.name, record.group) == model.keys[record.unique_key][2:], target.url
