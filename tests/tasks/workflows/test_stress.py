"""Workflows under crashes, races and volume.

For the full size, set `ROTA_TEST_SCALE=10` and pass `-o faulthandler_timeout=0`.
"""

import os
import random
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

import rota
from rota import current_job
from rota.model.rows import Settlement
from rota.utils.units import HOUR
from support.checkpoints import save_checkpoint
from support.faults import Faults
from support.wait import WAIT_TIMEOUT, until
from support.workers import is_empty
from tasks.workflows import saga_app, stress_app

pytestmark = pytest.mark.long
SCALE = int(os.environ.get("ROTA_TEST_SCALE", "1"))
SERVERS = ["postgresql", "valkey"]


@pytest.fixture
def store(url: str) -> Iterator[rota.Store]:
    with rota.open(url) as store:
        yield store


@pytest.fixture
def ledger(store: rota.Store, engine: str) -> Iterator[Callable[[], list[str]]]:
    """A function that reads what the stress test's atomic steps have written."""

    def execute(sql: str) -> list[str]:
        with store.transaction() as tx:
            cursor = tx.connection.execute(sql)
            return [entry for (entry,) in cursor] if cursor.description else []

    if engine == "valkey":
        yield lambda: [job.payload for job in store.queue("ledger").jobs(limit=10**6)]
        return
    execute("CREATE TABLE ledger (entry text)")
    yield partial(execute, "SELECT entry FROM ledger")
    execute("DROP TABLE ledger")


@contextmanager
def run_worker(module: ModuleType, url: str, path: Path, stdout: int) -> Iterator[Any]:
    """Yield a worker's output, and end it with SIGKILL."""
    with subprocess.Popen([sys.executable, module.__file__, url, path], stdout=stdout, text=True) as process:
        guard = threading.Timer(3 * WAIT_TIMEOUT, process.kill)
        guard.start()
        try:
            yield process.stdout
        finally:
            process.kill()
            guard.cancel()


@pytest.mark.parametrize("engine", ["sqlite", *SERVERS], indirect=True)
def test_workflows_survive_killed_workers(store: rota.Store, url: str, ledger: Any, tmp_path: Path) -> None:
    """Contract: F1, F2, F7, F8, F12."""
    log, queue, results = tmp_path / "repeats.log", store.queue("default"), []
    stress_app.app.bind(store)

    worker = partial(run_worker, stress_app, url, log)
    killed_at: Counter[str] = Counter()
    for _ in range(5 * SCALE):
        results += [stress_app.flow.enqueue(len(results) + offset) for offset in range(10)]
        with worker(subprocess.PIPE) as output:
            phases = [next(output).strip() for _ in range(random.randint(100, 150))]
        killed_at[phases[-1]] += 1
    print("killed at", killed_at)
    with worker(subprocess.DEVNULL):
        assert [result.get(WAIT_TIMEOUT) for result in results] == [2 * number + 105 for number in range(len(results))]
        until(lambda: is_empty(queue))

    assert not log.exists(), log.read_text()
    assert sorted(ledger()) == sorted(
        f"{result.id}/{turn + 1}" for result in results for turn in range(stress_app.ROUNDS)
    )
    assert len(queue.jobs(name="double", limit=10**6)) == 2 * len(results)
    queue.purge(ids=[result.id for result in results])
    queue.sweep_expired()
    assert queue.jobs() == []
    assert store.session.engine.transfer.dump("checkpoint", None, 10) == ([], None)


@pytest.mark.parametrize("engine", ["sqlite", *SERVERS], indirect=True)
def test_sagas_survive_killed_workers_and_cancellation(store: rota.Store, url: str, tmp_path: Path) -> None:
    """Contract: F5, F12, F16."""
    directory, queue, results = tmp_path / "effects", store.queue("default"), []
    directory.mkdir()
    saga_app.app.bind(store)

    for _ in range(3 * SCALE):
        results += [saga_app.saga.enqueue(len(results) + offset) for offset in range(10)]
        with run_worker(saga_app, url, directory, subprocess.PIPE) as output:
            for _ in range(random.randint(10, 40)):
                next(output)
                if random.random() < 0.2:
                    random.choice(results[-15:]).cancel()
                    # Replace it, or the worker could run out of work before it has printed enough.
                    results.append(saga_app.saga.enqueue(len(results)))
    with run_worker(saga_app, url, directory, subprocess.DEVNULL):
        until(lambda: not (stats := queue.stats()).pending and not stats.processing)
        # A crash on the last attempt leaves a dead letter, and only that may need an operator.
        lost = [job for result in results if (job := result.record()) and job.state == "dead"]
        assert all(job.worker_lost for job in lost)
        queue.redrive([job.id for job in lost])
        until(lambda: not (stats := queue.stats()).pending and not stats.processing)

    outcomes: Counter[str] = Counter()
    for number, result in enumerate(results):
        job, effects = result.record(), saga_app.read_effects(directory, number)
        outcome = "cancelled" if job is None else job.result
        if outcome == "completed":
            assert set(effects) == set(saga_app.STEPS), number
        else:
            assert outcome in ("cancelled", "compensated"), number
            for index, effect in enumerate(effects):
                assert effect.startswith("undo") or f"undo {effect}" in effects[index:], (number, effects)
        outcomes[outcome] += 1
    print(outcomes, len(lost), "redriven")
    assert outcomes["completed"] < len(results)


@pytest.mark.parametrize("shape", ["wide", "nested"])
@pytest.mark.parametrize("force", [False, True])
def test_cancelling_thousands_of_descendants_takes_few_calls(store: rota.Store, shape: str, force: bool) -> None:
    """Contract: F12, F16."""
    app = rota.App(store)
    width, depth = (2500, 0) if shape == "wide" else (10 * SCALE, 1)

    @app.task
    def fan_out(depth: int) -> None:
        spec = fan_out.item(depth - 1) if depth else rota.JobSpec(None, queue="unserved")
        current_job().gather("all", [spec] * width)

    result = fan_out.enqueue(depth)
    app.drain()
    calls = Faults(store).calls
    started = time.monotonic()
    assert result.cancel(force=force)
    print(f"cancelled {width ** (depth + 1)} jobs in {time.monotonic() - started:.2f} s")

    assert calls.total() <= 20 + 8 * width * depth
    assert store.queue("unserved").jobs() == []
    if not force:
        app.drain()
    assert store.queue("default").jobs() == []


@pytest.mark.parametrize("rival", ["wait", "timeout", "death", "redrive"])
@pytest.mark.parametrize("engine", SERVERS, indirect=True)
def test_a_racing_signal_is_never_lost(store: rota.Store, rival: str) -> None:
    """Contract: F7."""
    queues = [store.queue("plain"), store.queue("ordered", ordered=True)]

    def wait(job: rota.Job) -> bool:
        name = random.choice(["signal:go", "sleep:a"])
        return job.context.engine.settle([Settlement(job.claim, "release", HOUR, wake_on=name)]) == ["pending"]

    def send(queue: rota.Queue, job_id: int) -> bool:
        with store.transaction() if random.random() < 0.3 else nullcontext() as tx:
            return queue.signal(job_id, "go", 1, tx=tx)

    def race(*calls: Callable[[], Any]) -> list[Any]:
        return list(pool.map(lambda call: time.sleep(random.random() / 1000) or call(), calls))

    with ThreadPoolExecutor(2) as pool:
        for _ in range((200 if rival == "wait" else 50) * SCALE):
            queue = random.choice(queues)
            queue.enqueue("x", group=random.choice([None, "a"]))
            job = queue.claim_one()
            save_checkpoint(job.context.engine, job.claim, "until:sleep:a", "signal:go")
            signal, redrive = partial(send, queue, job.id), partial(queue.redrive, [job.id])
            if rival == "wait":
                assert all(race(signal, partial(wait, job)))
            elif rival == "timeout":
                wait(job)
                assert sum(race(signal, partial(job.context.engine.signal, job.id, "signal:go", ""))) == 1
            elif rival == "death":
                assert all(race(signal, job.fail))
                redrive()
            else:
                job.fail()
                assert race(signal, redrive)[0]
            assert queue.claim_one().ack()


def test_a_parent_with_many_children_needs_only_one_slot(store: rota.Store) -> None:
    """Contract: F6, F8."""
    app, count = rota.App(store), 100 * SCALE + 1
    app.queue("default", concurrency=1)
    echo = app.task(name="echo")(lambda number: number)

    @app.task
    def parent() -> list[int]:
        return current_job().gather("all", map(echo.item, range(count)))

    result = parent.enqueue()
    app.run(burst=True)

    assert result.get(0) == list(range(count))
