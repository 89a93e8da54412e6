"""A job whose producer chose no attempt limit gets its task's, if that is lower. Contract: P5."""

from __future__ import annotations

import asyncio
import math
import threading
from dataclasses import replace
from typing import Any

import pytest

import rota
from rota.model.checkpoints import MAX_CLAIMED_NAMES, STARTED
from rota.testing import ManualClock
from rota.utils.validation import MAX_HEADER_BYTES
from support.wait import WAIT_TIMEOUT, until
from support.workers import MEMORY


class Shop:
    """An app with a task that always fails, and a producer that has only its name."""

    def __init__(self, store: rota.Store, clock: ManualClock) -> None:
        self.app, self.frontend, self.queue, self.clock = rota.App(store), rota.App(store), store.queue(), clock
        self.by_name = self.frontend.by_name("charge")
        self.limits: list[int | None] = []
        """The `max_attempts` that each run saw."""
        self.hooks: list[tuple[str, type]] = []
        self.app.on_retry(lambda job, error: self.hooks.append(("retry", type(error))))
        self.app.on_dead(lambda job, error: self.hooks.append(("dead", type(error))))

    def define(self, *errors: Exception, max_attempts: float = 1, **options: Any) -> None:
        @self.app.task(name=options.pop("name", "charge"), max_attempts=max_attempts, **options)
        def charge() -> None:
            self.limits.append(rota.current_job().max_attempts)
            raise errors[len(self.limits) - 1] if errors else OSError()

    def work(self) -> list[int | None]:
        for _ in range(7):
            self.app.drain(raises=False)
            self.clock.advance(3600)
        return self.limits


@pytest.fixture
def shop(manual_store: rota.Store, clock: ManualClock) -> Shop:
    return Shop(manual_store, clock)


def test_the_job_dies_like_one_from_the_tasks_own_handle(shop: Shop) -> None:
    shop.define(rota.Snooze(1), OSError(), rota.Retry(delay=60, pause="queue"), max_attempts=2)
    result = shop.by_name.using(headers={"trace": "1"}).enqueue()
    for _ in range(3):
        shop.clock.advance(60)
        shop.app.drain(raises=False)

    job = result.record()
    assert (job.state, job.reason, job.attempts, job.worker_lost) == ("dead", "max attempts exceeded", 2, False)
    assert (job.headers, shop.limits) == ({"trace": "1"}, [2, 2, 2])
    assert shop.hooks == [("retry", OSError), ("dead", rota.Retry)]
    assert shop.queue.stats().paused
    assert "its task has a lower limit" in shop.queue.explain(job.id).reason


@MEMORY
@pytest.mark.parametrize(
    ("task", "defaults", "given", "runs"),
    [(1, 3, 3, 3), (1, 3, 2, 2), (5, 3, None, 3), (1, math.inf, None, 1), (3, 5, None, 3), (math.inf, 2, None, 2)],
)
def test_only_a_default_is_lowered(shop: Shop, task: float, defaults: float, given: int | None, runs: int) -> None:
    shop.define(max_attempts=task)
    frontend = rota.App(shop.app.store, task_defaults={"max_attempts": defaults})

    frontend.by_name("charge", **{"max_attempts": given} if given else {}).enqueue()

    assert shop.work() == [runs] * runs


@MEMORY
@pytest.mark.parametrize("way", ["many", "callback", "child", "schedule", "alias", "replace", "hook", "full headers"])
def test_every_way_to_enqueue_by_name(shop: Shop, way: str) -> None:
    shop.define(**{"name": "pay", "aliases": ["charge"]} if way == "alias" else {})
    item, schedules = shop.by_name.item(), shop.app.store.schedules
    assert item.headers == {}
    assert item == shop.frontend.by_name("charge", max_attempts=3).item()
    match way:
        case "many" | "alias":
            shop.frontend.enqueue_many([item])
        case "callback":
            shop.frontend.start_batch([], then=item)
        case "child":
            shop.app.task(name="all")(lambda: rota.current_job().gather("all", [item])).enqueue()
        case "schedule":
            schedules.put("first", "@yearly", item)
            schedules.put("second", "@yearly", schedules.get("first").item)
            schedules.run_now("second")
        case "replace":
            for _ in range(2):
                shop.by_name.using(unique_key="charge:1", on_conflict="replace").enqueue()
        case "hook":
            shop.frontend.on_enqueue(lambda spec: setattr(spec, "headers", {"trace": "1"}))
            shop.by_name.enqueue()
        case "full headers":
            shop.by_name.using(headers={"a": "x" * (MAX_HEADER_BYTES - 1)}).enqueue()

    assert shop.work() == [1]


@MEMORY
def test_a_limit_that_is_put_into_an_item_stays(shop: Shop) -> None:
    shop.define()
    shop.frontend.enqueue_many([replace(shop.by_name.item(), max_attempts=3)])

    assert shop.work() == [3, 3, 3]


@pytest.mark.parametrize("is_dead", [False, True])
@pytest.mark.parametrize("limit", [2, 3])
def test_an_operators_limit_stays_even_if_it_equals_the_default(shop: Shop, limit: int, is_dead: bool) -> None:
    shop.define()
    ids = [shop.by_name.using(headers={"trace": "1"}).enqueue().id]
    if is_dead:
        shop.app.drain(raises=False)
        shop.limits.clear()

    shop.queue.update(ids, max_attempts=limit)
    shop.queue.redrive(ids)

    assert shop.work() == [limit] * limit
    assert shop.queue.get_job(ids[0]).headers == {"trace": "1"}


def test_other_repairs_keep_the_tasks_limit(shop: Shop) -> None:
    shop.define()
    ids = [shop.by_name.enqueue().id]
    shop.work()

    shop.queue.update(ids, priority=1)
    shop.queue.redrive(ids)

    assert shop.work() == [1, 1]


@pytest.mark.parametrize(("is_crash", "error"), [(True, rota.WorkerLost), (False, rota.Retry)])
def test_an_attempt_that_was_used_elsewhere_is_not_repeated(shop: Shop, is_crash: bool, error: type) -> None:
    """The engine delivers the job again after a crash, or after a worker of 0.2.0 has retried it."""
    shop.define(retry_on=OSError)
    result = shop.by_name.enqueue()
    job = shop.queue.claim_one()
    if not is_crash:
        job.retry()

    assert shop.work() == []
    assert (result.record().reason, shop.hooks) == ("max attempts exceeded", [("dead", error)])
    assert "max_attempts=1" in result.record().last_error


@MEMORY
def test_each_step_of_a_workflow_gets_the_tasks_attempts(shop: Shop) -> None:
    calls: list[str] = []

    def fail_once(name: str) -> None:
        calls.append(name)
        if calls.count(name) == 1 or name == "c":
            raise OSError

    @shop.app.task(max_attempts=2)
    def charge() -> None:
        for name in "abc":
            rota.current_job().step(name, fail_once, name)

    result = shop.by_name.enqueue()
    shop.work()

    assert ("".join(calls), result.record().state) == ("aabbcc", "dead")


@pytest.mark.parametrize("steps", [0, MAX_CLAIMED_NAMES])
@pytest.mark.parametrize("cleanup_fails", [False, True])
def test_a_cancel_during_a_failing_last_attempt_runs_the_cleanup(shop: Shop, steps: int, cleanup_fails: bool) -> None:
    calls: list[str] = []

    def ship() -> None:
        calls.append("ship")
        assert result.cancel()
        raise OSError

    def refund() -> None:
        calls.append("refund")
        if cleanup_fails:
            raise OSError

    @shop.app.task(max_attempts=1)
    def charge() -> None:
        job = rota.current_job()
        for n in range(steps):
            job.step(f"pack {n}", int)
        try:
            job.step("ship", ship)
        except rota.Cancelled:
            job.step("refund", refund)
            raise

    result = shop.by_name.enqueue()
    shop.work()

    assert calls == ["ship", "refund"]
    assert [job.state for job in shop.queue.jobs()] == ["dead"] * cleanup_fails


@pytest.mark.parametrize(("crashes", "cleanups"), [("cancel, crash", 1), ("crash, cancel, crash", 0)])
def test_only_a_cancel_during_a_crashed_attempt_earns_another(shop: Shop, crashes: str, cleanups: int) -> None:
    calls: list[str] = []

    @shop.app.task(max_attempts=1)
    def charge() -> None:
        try:
            rota.current_job().step("ship", calls.append, "ship")
        except rota.Cancelled:
            calls.append("refund")
            raise

    result = shop.by_name.enqueue()
    job = shop.queue.claim_one(visibility=1)
    assert job.context.engine.signal(job.id, STARTED, "")
    for event in crashes.split(", "):
        if event == "cancel":
            assert result.cancel()
        else:
            shop.queue.claim_one(visibility=1)
            shop.clock.advance(2)
    shop.work()

    assert calls == ["refund"] * cleanups


@MEMORY
def test_a_graceful_shutdown_leaves_the_only_attempt_unused(store: rota.Store, running: Any) -> None:
    app, runs = rota.App(store), []

    @app.task(name="charge", max_attempts=1)
    async def charge() -> None:
        runs.append(rota.current_job().attempts)
        if len(runs) == 1:
            await asyncio.Event().wait()

    result = rota.App(store).by_name("charge", keep_done=60).enqueue()
    worker = running(app, grace=0)
    until(lambda: runs)
    worker.stop()
    running(app)

    until(lambda: result.record().state == "done")
    assert runs == [1, 1]


def test_a_producers_test_sees_an_ordinary_job() -> None:
    frontend = rota.App("memory://")
    with frontend.testing() as jobs:
        charge = frontend.by_name("charge")
        charge.enqueue(order=1)

        assert jobs.enqueued() == [charge.item(order=1)]
        assert [(job.headers, job.max_attempts) for job in jobs.records()] == [({}, 3)]


def test_eager_mode_applies_the_tasks_limit() -> None:
    app, runs = rota.App("memory://"), []
    by_name = app.by_name("charge", backoff=0)  # Before the app has the task.

    @app.task(name="charge", max_attempts=1)
    def charge() -> None:
        runs.append(rota.current_job().max_attempts)
        raise ConnectionError

    with app.testing(eager=True, raises=True) as jobs:
        with pytest.raises(ConnectionError):
            by_name.enqueue()
        assert (runs, [job.state for job in jobs.records()]) == ([1], ["dead"])


@MEMORY
def test_a_handler_is_not_affected(shop: Shop) -> None:
    shop.app.handler("raw")(lambda job: shop.limits.append(job.max_attempts) or 1 / 0)
    rota.App(shop.app.store, task_defaults={"max_attempts": 4}).by_name("charge", queue="raw").enqueue()

    assert shop.work() == [4] * 4


@MEMORY
@pytest.mark.usefixtures("keep_waiting_jobs")
def test_last_attempts_do_not_stay_prefetched(store: rota.Store, running: Any) -> None:
    app, has_started, may_end = rota.App(store), threading.Event(), threading.Event()
    app.queue("default", concurrency=1)
    app.task(name="charge", max_attempts=1, keep_done=60)(lambda: has_started.set() or may_end.wait(WAIT_TIMEOUT))
    quick, charge = app.task(name="quick")(lambda: None), rota.App(store).by_name("charge", keep_done=60)
    app.enqueue_many([quick.item()] * 200 + [charge.item()] * 60)
    running(app)

    until(lambda: has_started.is_set() and store.queue().stats().processing == 1)
    may_end.set()

    until(lambda: len(store.queue().jobs("done", limit=100)) == 60)
    assert {job.attempts for job in store.queue().jobs("done", limit=100)} == {1}
    assert max(job.releases for job in store.queue().jobs("done", limit=100)) <= 2


@MEMORY
def test_a_worker_holds_one_suspect_at_a_time(shop: Shop, running: Any) -> None:
    may_end = threading.Event()
    shop.app.task(name="charge", max_attempts=2)(lambda: may_end.wait(WAIT_TIMEOUT) and None)
    shop.frontend.enqueue_many([shop.by_name.item()] * 3)
    shop.queue.claim_batch(n=3, visibility=1)
    shop.clock.advance(2)
    running(shop.app)

    until(lambda: sorted(job.releases for job in shop.queue.jobs()) == [0, 1, 1])
    assert shop.queue.stats().processing == 1

    may_end.set()
    until(lambda: shop.clock.advance(1) or not shop.queue.jobs())
