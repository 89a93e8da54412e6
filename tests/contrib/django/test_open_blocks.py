"""`atomic` blocks that user code leaves open, and commits that Django does not report. Contract: X4."""

from __future__ import annotations

import asyncio
import functools
import gc
import threading
import traceback
import weakref
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest
from asgiref.sync import async_to_sync, sync_to_async
from django.db import IntegrityError, transaction

import rota
from support.wait import WAIT_TIMEOUT, until

from .project import Note, Project


@pytest.fixture
def site(make: Callable[..., Project]) -> Iterator[Project]:
    """A project with a separate store, in which garbage is collected only on request."""
    created = make(url="memory://")
    created.execute("CREATE TABLE notes (text varchar(100))")
    gc.disable()
    yield created
    gc.enable()
    created.connection.close()
    created.execute("DROP TABLE notes")


def write(site: Project, text: str) -> None:
    site.execute("INSERT INTO notes (text) VALUES (%s)", text)


def suspend_in_block(site: Project, owner: object = None) -> Iterator[object]:
    def rows() -> Iterator[object]:
        with transaction.atomic(site.alias):
            write(site, "abandoned")
            yield owner

    next(generator := rows())
    return generator


def commit_while_collecting(site: Project) -> None:
    with transaction.atomic(site.alias):
        write(site, "committed")
        gc.collect()


@pytest.mark.parametrize(
    "place", ["thread", "step", "parallel", "microbatch", "sync_to_async", "to_thread", "sync decorator"]
)
def test_a_return_with_an_open_block_fails_and_the_next_job_commits(site: Project, place: str) -> None:
    def work(leaks: bool) -> None:
        if leaks:
            cycle: list[Any] = []
            cycle.append(suspend_in_block(site, owner=cycle))
        else:
            commit_while_collecting(site)

    async def awork(leaks: bool) -> None:
        await (asyncio.to_thread(work, leaks) if place == "to_thread" else sync_to_async(work)(leaks))

    functions: dict[str, Any] = {
        "thread": work,
        "step": lambda leaks: rota.current_job().step("work", work, leaks),
        "parallel": lambda leaks: rota.current_job().parallel({"work": lambda: work(leaks)}),
        "microbatch": lambda items: list(map(work, items)),
        "sync decorator": functools.wraps(awork)(lambda leaks: awork(leaks)),
    }
    define: Any = functools.partial(site.app.microbatch, size=1) if place == "microbatch" else site.app.task
    task = define(name="work", keep_done=600)(functions.get(place, awork))
    first, second = task.enqueue(True), task.enqueue(False)
    site.app.run(burst=True, concurrency=1)

    assert (first.record().state, second.record().state, site.notes()) == ("dead", "done", ["committed"])
    assert "a transaction was left open" in first.record().last_error


@pytest.mark.parametrize("place", ["task", "hook"])
def test_only_the_abandoned_block_is_rolled_back_inside_a_tests_own(site: Project, place: str) -> None:
    def leak(here: str) -> None:
        if here == place:
            transaction.atomic(site.alias).__enter__()
            write(site, "abandoned")

    @site.app.task
    def work() -> None:
        leak("task")
        raise ConnectionError

    site.app.on_retry(lambda job, error: leak("hook"))
    work.enqueue()
    with transaction.atomic(site.alias):
        write(site, "committed")
        site.drain()

    assert (site.connection.in_atomic_block, site.notes()) == (False, ["committed"])


@pytest.mark.parametrize("holder", ["cause", "group", "cycle", "closure", "attribute"])
def test_a_generator_that_outlives_an_enclosing_block_ends_with_its_job(site: Project, holder: str) -> None:
    generators: list[weakref.ref[Any]] = []

    def fail() -> None:
        owner: list[Any] = []
        owner.append(suspend_in_block(site, owner=owner if holder == "cycle" else None))
        generators.append(weakref.ref(owner[0]))
        if holder == "closure":
            sorted([1], key=lambda index: owner[index])
        if holder == "attribute":
            owner[0].count()
        raise ConnectionError

    def catch() -> Any:
        try:
            fail()
        except Exception as error:
            traceback.TracebackException.from_exception(error, capture_locals=True)  # As an error tracker does.
            return error

    @site.app.task
    @transaction.atomic(site.alias)
    def work() -> None:
        if holder == "group":
            raise ExceptionGroup("several", [catch(), KeyError()])
        raise KeyError from catch()

    work.enqueue()
    site.drain()

    assert [generator() for generator in generators] == [None]
    assert (site.connection.in_atomic_block, site.notes()) == (False, [])


@pytest.mark.parametrize("is_async", [False, True])
def test_a_generator_ends_in_its_own_thread_and_its_connection_is_closed(site: Project, is_async: bool) -> None:
    threads, connections = [], []

    def rows() -> Iterator[None]:
        threads.append(threading.current_thread())
        connections.append(site.connection)
        try:
            with transaction.atomic(site.alias):
                yield
        finally:
            threads.append(threading.current_thread())

    def work() -> None:
        next(generator := rows())
        raise ConnectionError(repr(generator))

    async def awork() -> None:
        await sync_to_async((generator := rows()).__next__)()
        raise ConnectionError(repr(generator))

    function: Any = awork if is_async else work
    result = site.app.task(function).enqueue()
    site.drain()

    assert (threads[1:], connections[0].connection, result.record().state) == (threads[:1], None, "pending")
    assert "work\n    raise ConnectionError(repr(generator))\n" in result.record().last_error


@pytest.mark.parametrize("place", ["task", "step"])
def test_a_generator_that_saves_a_model_as_it_ends_spares_the_next_job(site: Project, place: str) -> None:
    """If it ended in the next job's block, its failing `save` would mark that block for rollback."""
    site.execute("CREATE UNIQUE INDEX one_note ON notes (text)")
    write(site, "taken")

    def rows(owner: object) -> Iterator[None]:
        try:
            with transaction.atomic(site.alias):
                write(site, "abandoned")
                yield
        finally:
            Note(text="finally").save(using=site.alias)
            with suppress(IntegrityError):
                Note(text="taken").save(using=site.alias, force_insert=True)

    def export() -> None:
        cycle: list[Any] = []
        cycle.append(rows(cycle))
        for _ in cycle[0]:
            raise ConnectionError

    function = export if place == "task" else lambda: rota.current_job().step("export", export)
    site.app.task(name="export", backoff=600)(function).enqueue()
    site.app.task(name="healthy")(lambda: commit_while_collecting(site)).enqueue()
    site.app.run(burst=True, concurrency=1)

    assert site.notes() == ["committed", "finally", "taken"]


def test_a_block_around_the_loop_commits_and_leaves_an_errors_variables_alone(site: Project) -> None:
    @site.app.task
    def work(fails: bool) -> None:
        rows = (text for text in ("first", "second"))
        with transaction.atomic(site.alias):
            for text in rows:
                write(site, text)
                if fails:
                    raise ConnectionError
                break

    work.enqueue(False)
    work.enqueue(True)
    with pytest.raises(ConnectionError) as raised:
        site.app.drain()
    assert (site.notes(), raised.traceback[-1].locals["text"]) == (["first"], "first")


def test_an_async_task_under_a_sync_decorator_shares_the_block_of_its_middleware(site: Project) -> None:
    @site.app.around
    async def dry_run() -> AsyncIterator[None]:
        block = transaction.atomic(site.alias)
        await sync_to_async(block.__enter__)()
        yield
        await sync_to_async(block.__exit__)(Exception, None, None)

    async def work(text: str) -> None:
        await sync_to_async(write)(site, text)

    site.app.task(functools.wraps(work)(lambda text: work(text))).enqueue("undone")
    assert (site.app.drain(), site.notes()) == (1, [])


@pytest.mark.parametrize("hook", ["async", "sync"])
def test_async_tasks_under_a_sync_decorator_and_their_hooks_leak_no_connections(site: Project, hook: str) -> None:
    of_tasks, of_hooks = [], []

    @sync_to_async
    def connect() -> Any:
        site.connection.ensure_connection()
        return site.connection

    @site.app.around
    async def middleware() -> AsyncIterator[None]:
        yield

    async def work() -> None:
        of_tasks.append(await connect())

    async def audit(job: rota.CurrentJob, result: None) -> None:
        of_hooks.append(await connect())

    site.app.on_success(audit if hook == "async" else lambda job, result: asyncio.run(audit(job, result)))
    task = site.app.task(functools.wraps(work)(lambda: work()))
    task.enqueue()
    task.enqueue()
    site.app.run(burst=True)

    shared = asyncio.run(connect())  # That of asgiref's own thread, which serves `asyncio.run`.
    assert [each.connection for each in set(of_tasks)] == [None, None]
    assert [each.connection for each in of_hooks] == [None if hook == "async" else shared.connection] * 2


@pytest.mark.parametrize("run", ["drain", "worker"])
@pytest.mark.parametrize("call", ["step", "parallel", "caught step", "to_thread", "to_thread step", "sync decorator"])
def test_a_generator_that_outlives_a_call_ends_with_its_job(site: Project, call: str, run: str) -> None:
    generators, errors = list[weakref.ref[Any]](), []

    def fail(owner: list[Any]) -> None:
        owner.append(suspend_in_block(site))
        generators.append(weakref.ref(owner[0]))
        raise rota.Fail

    async def catch_step() -> None:
        with suppress(rota.StepFailed):
            await rota.current_job().astep("fail", sync_to_async(lambda: fail([])))

    async def in_thread() -> None:
        await asyncio.to_thread(fail, [])

    async def in_step() -> None:
        await rota.current_job().astep("fail", asyncio.to_thread, fail, [])

    functions: dict[str, Any] = {
        "step": lambda: rota.current_job().step("fail", fail, []),
        "parallel": lambda: rota.current_job().parallel({"fail": functools.partial(fail, [])}),
        "caught step": catch_step,
        "to_thread": in_thread,
        "to_thread step": in_step,
        "sync decorator": functools.wraps(in_thread)(lambda: in_thread()),
    }
    site.app.on_dead(lambda job, error: errors.append(error))  # As an error tracker may.
    site.app.task(name="work")(functions[call]).enqueue()
    site.drain() if run == "drain" else site.app.run(burst=True)
    until(lambda: generators[0]() is None)  # A `to_thread` call reports its error before it drops its arguments.
    assert (site.notes(), gc.isenabled()) == ([], False)


def test_a_generator_cannot_keep_its_block_between_calls_of_to_thread(site: Project) -> None:
    """Another job's call could get that thread, and write in the block."""

    def rows() -> Iterator[str]:
        with transaction.atomic(site.alias):
            yield "first"

    @site.app.task
    async def work() -> None:
        await asyncio.to_thread(next, rows())

    @site.app.task
    async def healthy() -> None:
        await asyncio.to_thread(commit_while_collecting, site)

    result = work.enqueue()
    healthy.enqueue()
    site.drain()
    assert (result.record().state, site.notes()) == ("dead", ["committed"])


def test_a_generator_in_a_cycle_waits_for_its_own_thread_while_another_job_is_rolled_back(site: Project) -> None:
    is_rolling_back, has_returned, has_allocated = threading.Event(), threading.Event(), threading.Event()
    threads = []

    def rows(owner: object, at_end: Callable[[], object]) -> Iterator[None]:
        try:
            with transaction.atomic(site.alias):
                yield
        finally:
            at_end()

    def wait_for_the_others() -> None:
        is_rolling_back.set()
        assert has_allocated.wait(WAIT_TIMEOUT)

    def leave_cycle() -> None:
        cycle: list[Any] = []
        cycle.append(rows(cycle, lambda: threads.append(threading.current_thread())))
        next(cycle[0])

    @site.app.task
    def raises() -> None:
        next(generator := rows(None, wait_for_the_others))
        raise rota.Fail(repr(generator))

    @site.app.task
    def returns() -> None:
        assert is_rolling_back.wait(WAIT_TIMEOUT)
        threads.append(threading.current_thread())
        leave_cycle()
        has_returned.set()

    @site.app.task
    def healthy() -> None:
        assert has_returned.wait(WAIT_TIMEOUT)
        with transaction.atomic(site.alias):
            write(site, "committed")
            _ = [[number] for number in range(50_000)]  # Enough to start the garbage collector.
        has_allocated.set()

    for task in (raises, returns, healthy):
        task.enqueue()
    gc.enable()
    site.app.run(burst=True)
    assert (site.notes(), threads[1:], gc.isenabled()) == (["committed"], threads[:1], True)


def test_middleware_may_close_a_block_that_its_task_opened(site: Project) -> None:
    @site.app.around
    def cleanup() -> Iterator[ExitStack]:
        with transaction.atomic(site.alias), ExitStack() as stack:
            yield stack

    @site.app.task
    def work() -> None:
        cleanup().enter_context(transaction.atomic(site.alias))
        write(site, "committed")

    work.enqueue()
    site.app.drain()
    assert site.notes() == ["committed"]


def test_a_separate_store_refuses_to_wait_for_a_commit_without_autocommit(
    site: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    site.connection.close()
    monkeypatch.setitem(site.connection.settings_dict, "AUTOCOMMIT", False)
    with pytest.raises(rota.TransactionError, match="AUTOCOMMIT off"), transaction.atomic(site.alias):
        site.jobs.add.enqueue(1)
    transaction.commit(site.alias)
    site.jobs.add.enqueue(2)
    transaction.set_autocommit(True, site.alias)
    with transaction.atomic(site.alias):
        site.jobs.add.enqueue(3)
    monkeypatch.undo()
    assert site.drain() == 2


def test_a_separate_store_waits_until_a_manual_transaction_restores_autocommit(site: Project) -> None:
    transaction.set_autocommit(False, site.alias)
    with transaction.atomic(site.alias):
        site.jobs.add.enqueue(1)
    transaction.commit(site.alias)
    transaction.set_autocommit(True, site.alias)
    assert site.drain() == 1


@pytest.mark.parametrize("style", ["sync", "async"])
def test_an_async_step_in_a_block_of_the_thread_that_waits_for_it_is_refused(site: Project, style: str) -> None:
    async def save() -> None:
        await sync_to_async(write)(site, "step")

    async def flow() -> None:
        await rota.current_job().astep("save", save)
        await rota.current_job().asleep("wait", 60)

    @transaction.atomic(site.alias)
    def work() -> None:
        async_to_sync(flow)()

    async def awork() -> None:
        await sync_to_async(work)()

    result = site.app.task(name="work")(work if style == "sync" else awork).enqueue()
    site.drain(advance=True)

    (dead,) = site.store.queue().dead_letters()
    assert dead.id == result.id
    assert "step 'save' is inside transaction.atomic()" in str(dead.last_error)


def test_async_steps_are_accepted_after_a_block_and_inside_one_from_before_the_job(site: Project) -> None:
    async def save() -> None:
        await sync_to_async(transaction.atomic(site.alias)(write))(site, "step")

    async def flow() -> None:
        for name in ("first", "second"):
            await rota.current_job().astep(name, save)

    @site.app.task
    def work() -> None:
        with transaction.atomic(site.alias):
            pass
        async_to_sync(flow)()

    for _ in range(2):  # The second block is tracked, because a job has run in this thread.
        work.enqueue()
        with transaction.atomic(site.alias):
            site.app.drain()
    assert site.notes() == ["step"] * 4


def test_a_step_is_accepted_while_a_helper_of_its_job_is_in_a_block(site: Project) -> None:
    has_entered, may_exit = threading.Event(), threading.Event()

    @transaction.atomic(site.alias)
    def helper() -> None:
        has_entered.set()
        assert may_exit.wait(WAIT_TIMEOUT)

    @site.app.task
    async def work() -> None:
        call = asyncio.create_task(sync_to_async(helper)())
        await asyncio.to_thread(has_entered.wait, WAIT_TIMEOUT)
        await rota.current_job().astep("release", lambda: asyncio.to_thread(may_exit.set))
        await call

    work.enqueue()
    assert site.app.drain() == 1


@pytest.mark.parametrize("writes_at_end", [False, True])
@pytest.mark.parametrize("is_in_block", [False, True])
def test_a_generator_that_another_job_collects_spares_that_job(
    site: Project, is_in_block: bool, writes_at_end: bool
) -> None:
    is_abandoned, is_collected, refused = threading.Event(), threading.Event(), []

    def rows() -> Iterator[None]:
        with transaction.atomic(site.alias):
            try:
                yield
            finally:
                try:
                    if writes_at_end:
                        write(site, "abandoned")
                except RuntimeError as error:
                    refused.append(str(error))

    @site.app.task(keep_done=600)
    def leak() -> None:
        cycle: list[Any] = [rows()]
        cycle.append(cycle)
        next(cycle[0])
        del cycle
        is_abandoned.set()
        assert is_collected.wait(WAIT_TIMEOUT)

    @site.app.task(keep_done=600)
    def healthy() -> None:
        assert is_abandoned.wait(WAIT_TIMEOUT)
        with transaction.atomic(site.alias) if is_in_block else ExitStack():
            write(site, "before")
            gc.collect()
            write(site, "after")
        is_collected.set()

    first, second = leak.enqueue(), healthy.enqueue()
    site.app.run(burst=True)

    assert (first.record().state, second.record().state, site.notes()) == ("dead", "done", ["after", "before"])
    assert ["the garbage collector ran a finalizer" in text for text in refused] == [True] * writes_at_end


@pytest.mark.parametrize("place", ["task", "step"])
def test_a_generator_that_outlives_a_slow_collection_spares_the_next_job(site: Project, place: str) -> None:
    is_collecting, may_finish, finalized = threading.Event(), threading.Event(), []

    class SlowToClose:
        def __del__(self) -> None:
            is_collecting.set()
            may_finish.wait(WAIT_TIMEOUT)

    class Querying:
        def __del__(self) -> None:
            finalized.append(site.notes())

    def collect(kind: type) -> None:
        cycle: list[Any] = [kind()]
        cycle.append(cycle)
        del cycle
        gc.collect()

    def abandon() -> None:
        collector.start()
        assert is_collecting.wait(WAIT_TIMEOUT)
        cycle: list[Any] = []
        cycle.append(suspend_in_block(site, cycle))

    @site.app.task(keep_done=600)
    def leak() -> None:
        abandon() if place == "task" else rota.current_job().step("read", abandon)

    @site.app.task(keep_done=600)
    def healthy() -> None:
        may_finish.set()
        collector.join()
        commit_while_collecting(site)

    collector = threading.Thread(target=collect, args=[SlowToClose])
    first, second = leak.enqueue(), healthy.enqueue()
    site.app.run(burst=True, concurrency=1)

    assert (first.record().state, second.record().state, site.notes()) == ("dead", "done", ["committed"])
    collect(Querying)
    assert finalized == [["committed"]], "the protection ends with the generator"


def test_a_generator_whose_block_an_outer_one_has_exited_spares_other_jobs(site: Project) -> None:
    """`atomic` exits whichever block is innermost, so here it takes the generator's and leaves its own open."""
    is_abandoned, is_collected = threading.Event(), threading.Event()

    def rows(owner: object) -> Iterator[object]:
        with transaction.atomic(site.alias):
            yield owner

    @site.app.task(keep_done=600)
    def leak() -> None:
        with transaction.atomic(site.alias):
            cycle: list[Any] = []
            cycle.append(rows(cycle))
            next(cycle[0])
        del cycle
        is_abandoned.set()
        assert is_collected.wait(WAIT_TIMEOUT)

    @site.app.task(keep_done=600)
    def healthy() -> None:
        assert is_abandoned.wait(WAIT_TIMEOUT)
        try:
            commit_while_collecting(site)
        finally:
            is_collected.set()

    first, second = leak.enqueue(), healthy.enqueue()
    site.app.run(burst=True)

    assert (first.record().state, second.record().state, site.notes()) == ("dead", "done", ["committed"])


@pytest.mark.parametrize("is_exhausted", [False, True])
def test_a_generator_that_exits_its_own_blocks_leaves_finalizers_alone(site: Project, is_exhausted: bool) -> None:
    """A decorator's block object lives as long as its function, so no protection may be tied to it."""
    block, finalized = transaction.atomic(site.alias), []

    class Querying:
        def __del__(self) -> None:
            finalized.append(site.notes())

    def rows() -> Iterator[None]:
        block(write)(site, "committed")
        with block:
            yield

    def read() -> None:
        list(rows()) if is_exhausted else next(rows())

    site.app.task(read).enqueue()
    site.app.drain()
    gc.collect()
    cycle: list[Any] = [Querying()]
    cycle.append(cycle)
    del cycle
    gc.collect()

    assert finalized == [["committed"]]


def test_a_generator_still_ends_as_soon_as_its_loop_does(site: Project) -> None:
    def rows() -> Iterator[None]:
        with transaction.atomic(site.alias):
            yield

    @site.app.task
    def work() -> None:
        for _ in rows():
            gc.collect()
            break
        write(site, "committed")

    work.enqueue()
    site.app.drain()
    assert site.notes() == ["committed"]
