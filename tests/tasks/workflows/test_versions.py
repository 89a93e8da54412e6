"""Changing a workflow while its jobs are running. Contract: F18."""

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from typing import Any

import pytest

import rota
from rota.model.rows import WorkerReport
from rota.testing import ManualClock

GO = rota.Signal("go", bool)
OLD, NEW = ["charge v1"], ["moderate", "charge v2"]


def report_older_worker(store: rota.Store, queue: str = "default", *, has_stopped: bool = False) -> None:
    """Report as a worker of Rota 0.2.0 does."""
    about = None if has_stopped else json.dumps({"version": "0.2.0", "queues": [queue], "claim_rules": 1})
    store.session.engine.monitoring.report(WorkerReport("older", about, [], []))


class Shop:
    """The releases of one app, which share a store."""

    def __init__(self, store: rota.Store, clock: ManualClock, stack: ExitStack) -> None:
        self.store, self.clock, self._stack = store, clock, stack
        self.effects: list[str] = []
        self.on_effect: Callable[[], object] = lambda: None

    def act(self, name: str) -> None:
        self.effects.append(name)
        self.on_effect()

    def release(self, **options: Any) -> tuple[rota.App, Any]:
        app = self._stack.enter_context(closing(rota.App(self.store)))

        @app.task(**options)
        def fulfil() -> int:
            job = rota.current_job()
            for name in NEW if job.version >= 2 else OLD:
                job.step(name, self.act, name)
            job.receive(GO, timeout=10**7)
            return job.version

        return app, fulfil


@pytest.fixture
def shop(url: str) -> Iterator[Shop]:
    with rota.open(url, clock=(clock := ManualClock())) as store, ExitStack() as stack:
        yield Shop(store, clock, stack)


@pytest.mark.parametrize(
    ("past", "effects"), [("none", NEW), ("signal", NEW), ("step", OLD), ("crash", OLD * 2), ("older worker", OLD)]
)
def test_a_job_keeps_the_path_that_it_began_on(shop: Shop, past: str, effects: list[str]) -> None:
    (old, fulfil), (new, _) = shop.release(), shop.release(version=2)
    result = fulfil.enqueue()
    if past == "signal":
        result.send(GO, True)
    elif past == "older worker":
        report_older_worker(shop.store)
    elif past != "none":
        shop.on_effect = lambda: shop.clock.advance(3600 if past == "crash" else 0)
        old.drain_one(raises=False)
        shop.on_effect = lambda: None
    new.drain()
    report_older_worker(shop.store, has_stopped=True)
    result.send(GO, True)
    new.drain()

    assert (shop.effects, result.get(0)) == (effects, 2 if effects == NEW else 1)


@pytest.mark.parametrize("size", [0, 20_000], ids=["in the claim", "too large for the claim"])
def test_older_code_leaves_a_newer_job_alone(shop: Shop, size: int) -> None:
    (old, fulfil), (new, _) = shop.release(), shop.release(version=2)
    result, queue, entered = fulfil.enqueue(), shop.store.queue("default"), []

    @old.around
    def middleware() -> Iterator[None]:
        entered.append(True)
        yield

    new.drain()
    queue.signal(result.id, "padding", "x" * size)
    result.send(GO, True)
    for _ in range(5):
        old.drain(raises=False)
        shop.clock.advance(2 * 86_400)

    assert (result.record().state, result.record().attempts, entered) == ("pending", 0, [])
    assert "began in version 2 of its task, but this worker has version 1" in str(queue.explain(result.id))
    new.drain()
    assert (shop.effects, result.get(0)) == (NEW, 2)


def test_a_job_below_min_version_is_dead_lettered_before_it_runs(shop: Shop) -> None:
    (old, fulfil), (last, _) = shop.release(), shop.release(version=2, min_version=2)
    result = fulfil.enqueue()
    old.drain()
    result.send(GO, True)
    last.drain(raises=False)

    assert (result.record().state, shop.effects) == ("dead", OLD)
    assert "min_version is 2" in result.record().last_error


def test_a_called_task_cannot_read_its_callers_version(app: rota.App) -> None:
    inner = app.task(lambda: rota.current_job().version, name="inner")
    outer = app.task(lambda: inner(), name="outer", version=2)
    with app.testing():
        result = outer.enqueue()
        app.drain(raises=False)
        assert "job.version is the calling task's" in result.record().last_error


@pytest.mark.parametrize("option", [{"version": 2}, {"min_version": 1}, {"inbox": rota.Inbox("chat", str)}])
def test_only_a_task_takes_a_workflows_options(app: rota.App, option: dict[str, Any]) -> None:
    task = app.task(lambda: None, name="task", **option)
    for call in (
        lambda: rota.App("memory://", task_defaults=option),
        lambda: rota.App("memory://", **option),
        lambda: app.microbatch(size=2, **option),
        lambda: app.by_name("other", **option),
        lambda: task.using(**option),
    ):
        with pytest.raises(TypeError, match="on the workflow that needs it"):
            call()


@pytest.mark.parametrize("options", [{"version": 0}, {"version": 2, "min_version": 3}, {"inbox": GO}])
def test_invalid_options_are_refused(app: rota.App, options: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match=list(options)[-1]):
        app.task(**options)
