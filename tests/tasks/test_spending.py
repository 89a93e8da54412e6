"""`job.spend`. Contract: R6."""

from __future__ import annotations

import asyncio
import itertools
import random
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import rota
from rota.client import transfer
from rota.testing import ManualClock
from support.faults import Faults
from support.wait import FOREVER, until
from support.workers import WorkerThread, is_empty


def llm_app(store: rota.Store, rate: str | rota.Rate, **queue_options: Any) -> rota.App:
    store.set_limit("tokens", rate=rate)
    app = rota.App(store)
    app.queue("default", limits=["tokens"], **queue_options)
    return app


@pytest.mark.long
def test_four_workers_use_the_quota_without_exceeding_it(url: str) -> None:
    rate, rng = rota.Rate(600_000, per=60, burst=1_000), random.Random(0)
    amounts = [rng.choice([20, 200, 2_000]) for _ in range(80)]
    asked: list[int] = []
    admitted: list[tuple[float, int]] = []

    def ask(amount: int) -> None:
        asked.append(amount)
        rota.current_job().spend("tokens", amount)
        admitted.append((time.monotonic(), amount))

    async def ask_async(amount: int) -> None:
        asked.append(amount)
        await rota.current_job().aspend("tokens", amount)
        admitted.append((time.monotonic(), amount))

    with rota.open(url) as store:
        apps = [llm_app(store, rate) for _ in range(4)]
        tasks = [app.task(name="ask", keep_done=FOREVER)(f) for app, f in zip(apps, 2 * [ask, ask_async], strict=True)]
        workers = [WorkerThread(app) for app in apps]
        started_at = time.monotonic()
        apps[0].enqueue_many(map(tasks[0].item, amounts))
        until(lambda: is_empty(store.queue()))
        for worker in workers:
            worker.stop()
        jobs = store.queue().jobs("done")

    # A worker may release a job that it prefetched, but none that has started.
    assert [job.attempts for job in jobs] == [1] * len(amounts)
    assert sorted(asked) == sorted(amounts)
    # A busy machine delays wake-ups and so bunches them, but nothing is ever admitted early.
    times, sizes = zip(*sorted(admitted), strict=True)
    for at, total in zip(times, itertools.accumulate(sizes), strict=True):
        assert total <= (at - started_at) * rate.count / rate.per + rate.burst + max(amounts)


@pytest.mark.parametrize("in_step", [False, True])
def test_manual_clock_releases_only_a_first_call(url: str, in_step: bool) -> None:
    clock, calls = ManualClock(), []
    with rota.open(url, clock=clock) as store:
        app = llm_app(store, "10/s burst 10")

        def work(number: int) -> None:
            job = rota.current_job()
            if number == 1 and not calls[1:]:
                calls.append("overdrawn by another worker")
                store.queue().context.engine.spend("tokens", 100, None)
            try:
                job.spend("tokens", 50)
                job.spend("tokens", 50)
            except Exception:
                calls.append("caught")
            calls.append(number)

        @app.task(keep_done=FOREVER)
        def ask(number: int) -> None:
            rota.current_job().step("ask", work, number) if in_step else work(number)

        results = app.enqueue_many(map(ask.item, range(3)))
        for seconds in (0, 10, 10, 10):
            clock.advance(seconds + 0.2)
            app.drain()

        assert calls == [0, "overdrawn by another worker", 1, 2]
        assert [(result.record().attempts, result.record().releases) for result in results] == [(1, 0), (1, 1), (1, 0)]


overdrawn_app = rota.App()
overdrawn_app.queue("default", limits=["tokens"])


def overdraw_and_spend() -> None:
    job = rota.current_job()
    job._job.context.engine.spend("tokens", 10_000, None)
    job.spend("tokens", 1)


def overdraw_and_spend_in_threads() -> None:
    job = rota.current_job()
    job._job.context.engine.spend("tokens", 10_000, None)
    with ThreadPoolExecutor(1) as pool:
        calls = [pool.submit(job.spend, "tokens", 1) for _ in range(3)]
    for call in calls:
        call.result()


overdrawn_app.task(name="own threads", timeout=FOREVER)(overdraw_and_spend_in_threads)
for name, options in {"thread": {}, "timeout": {"timeout": FOREVER}, "process": {"processes": True}}.items():
    overdrawn_app.task(name=name, **options)(overdraw_and_spend)


@pytest.mark.parametrize("name", ["thread", "timeout", "own threads", pytest.param("process", marks=pytest.mark.long)])
def test_timeout_or_shutdown_releases_a_waiting_job(sqlite_file: Path, name: str) -> None:
    app = overdrawn_app
    with rota.open(f"sqlite:///{sqlite_file}") as store:
        store.set_limit("tokens", rate="1/s")
        app.bind(store)
        result = app.by_name(name).enqueue()
        worker = WorkerThread(app, grace=FOREVER)
        until(lambda: store.limits()[0].next_start_at > time.time() + 5_000)
        if name in ("timeout", "own threads"):
            until(lambda: result.record().releases)
        worker.stop()

        job = result.record()
        assert (job.state, job.attempts, job.releases) == ("pending", 0, 1)
        app.close()


def test_debt_survives_a_copy(url: str, tmp_path: Path) -> None:
    with rota.open(source := f"sqlite:///{tmp_path}/source.db") as store:
        app = llm_app(store, "1/s")
        app.task(name="ask")(lambda: rota.current_job().spend("tokens", 3_600)).enqueue()
        app.drain()

    with rota.open(url) as target, rota.open(source) as store:
        transfer.copy(store.session.engine, target.session.engine)
        target.queue().enqueue("prompt")
        assert target.queue().claim_one() is None
        assert target.limits()[0].next_start_at > time.time() + 3_000


@pytest.mark.parametrize(
    ("limit", "amount", "message"),
    [("words", 1, r"no shared rate limit 'words'.*limits=\["), ("tokens", 1.5, "amount"), ("tokens", 2**31, "amount")],
)
def test_mistakes_are_explained(limit: str, amount: Any, message: str) -> None:
    with rota.open("memory://") as store:
        app = llm_app(store, "1/s")
        app.task(name="ask")(lambda: rota.current_job().spend(limit, amount)).enqueue()

        with pytest.raises((TypeError, ValueError), match=message):
            app.drain()


def test_direct_call_charges_nothing() -> None:
    assert rota.current_job().spend("tokens", 10) is None


def test_limit_without_a_rate_is_unlimited() -> None:
    app = rota.App()
    app.queue("default", limits=["tokens"])

    @app.task
    def ask() -> str:
        rota.current_job().spend("tokens", 500)
        return "answer"

    with app.testing(eager=True):
        assert [ask.enqueue().get(wait=0) for _ in range(2)] == ["answer"] * 2


def test_concurrent_calls_never_repeat_paid_work() -> None:
    with rota.open("memory://", clock=ManualClock()) as store:
        app, paid = llm_app(store, "10/s burst 10"), []

        async def ask(number: int) -> None:
            await rota.current_job().aspend("tokens", 8)
            paid.append(number)

        @app.task
        async def ask_all() -> int:
            return len(await asyncio.gather(*map(ask, range(5))))

        result = ask_all.enqueue()
        app.drain()

        assert (result.record().state, sorted(paid)) == ("done", [0, 1, 2, 3, 4])


# The amount and `wait` of each kind of call.
CALLS = {"waiting": (7, True), "correction": (3, False), "refund": (-2, True)}


class Spent(NamedTuple):
    paid_per_run: list[list[str]]
    """The calls that returned, and so went on to their paid work."""
    releases: int
    charged_in_first_run: int


def spend_in_threads(url: str, before: tuple[str, ...], after: tuple[str, ...]) -> Spent:
    """Run a job whose first `spend` the store refuses, while other threads call before and after that refusal."""
    clock, runs = ManualClock(), []
    with rota.open(url, clock=clock) as store:
        faults, app = Faults(store), llm_app(store, "1/s burst 1")

        @app.task(keep_done=FOREVER)
        def ask_all() -> None:
            job, paid, calls = rota.current_job(), [], []

            def ask(kind: str) -> None:
                amount, wait = CALLS[kind]
                job.spend("tokens", amount, wait=wait)
                paid.append(kind)

            def ask_in_thread(kind: str) -> None:
                with ThreadPoolExecutor(1) as pool:
                    calls.append(pool.submit(ask, kind))

            def overtake_first_call(args: Any) -> None:
                del faults.fails["spend"]
                for kind in before:
                    ask_in_thread(kind)

            if not runs:
                store.queue().context.engine.spend("tokens", 100, None)  # Another worker overdraws the quota.
            runs.append(paid)
            faults.fails["spend"] = overtake_first_call
            for kind in ("waiting", *after):
                ask_in_thread(kind)
            for call in calls:
                call.result()

        result = ask_all.enqueue()
        app.drain()
        charged = round(store.limits()[0].next_start_at - clock.now()) - 101  # The claim cost one unit too.
        clock.advance(200)
        app.drain()

        job = result.record()
        assert (job.state, job.attempts) == ("done", 1)
        return Spent(runs, job.releases, charged)


def test_a_call_before_the_refusal_keeps_the_job(url: str) -> None:
    spent = spend_in_threads(url, before=("waiting",), after=())

    assert spent == Spent(paid_per_run=[["waiting", "waiting"]], releases=0, charged_in_first_run=14)


def test_a_call_after_the_refusal_does_no_paid_work(url: str) -> None:
    spent = spend_in_threads(url, before=(), after=("waiting",))

    assert spent == Spent(paid_per_run=[[], ["waiting", "waiting"]], releases=1, charged_in_first_run=0)


def test_no_order_of_threads_repeats_paid_work() -> None:
    sequences = [kinds for length in range(3) for kinds in itertools.product(CALLS, repeat=length)]
    for before, after in itertools.product(sequences, repeat=2):
        every_call = [*before, "waiting", *after]
        # A release does not stop refunds and corrections, which account for work that is already done.
        runs = [every_call] if before else [[kind for kind in after if kind != "waiting"], every_call]
        charged = sum(CALLS[kind][0] for kind in runs[0])

        assert spend_in_threads("memory://", before, after) == (runs, len(runs) - 1, charged), (before, after)


def test_a_hook_can_refund() -> None:
    with rota.open("memory://", clock=ManualClock()) as store:
        app = llm_app(store, "1/m burst 10")
        app.on_retry(lambda job, error: job.spend("tokens", -500))
        result = app.task(name="ask", backoff=0)(lambda: rota.current_job().spend("tokens", 500) or 1 / 0).enqueue()
        app.drain(raises=False)

        assert result.record().attempts == 3
