"""Enqueueing tasks: options, unique keys, transactions, bulk enqueues and task names."""

from __future__ import annotations

import asyncio
import importlib
import math
import sqlite3
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

import rota


@pytest.fixture
def send(app: rota.App) -> Any:
    @app.task(queue="mails", max_attempts=math.inf, backoff=7, priority=3)
    def send(order: int) -> None: ...

    return send


def test_task_options_are_stored_with_each_job(jobs: Any, send: Any) -> None:
    send.enqueue(1)
    send.using(priority=9, group="ada", expires=60, headers={"a": "b"}).enqueue(2)
    first, second = jobs.records()
    assert (first.queue, first.name, first.max_attempts, first.backoff, first.priority) == ("mails", "send", None, 7, 3)
    assert (second.priority, second.group, second.expires_at - second.enqueued_at, second.headers) == (
        *(9, "ada", 60),
        {"a": "b"},
    )


def test_items_equal_their_stored_jobs(jobs: Any, send: Any) -> None:
    at = datetime.fromtimestamp(jobs.clock.now() + 90, UTC)
    items = [
        send.item(1),
        send.using(delay=timedelta(minutes=1), unique_key="k").item(2),
        send.using(run_at=at, group="ada").item(3),
        send.using(expires=0.5).item(4),
    ]
    send.enqueue(1)
    send.using(delay=60, unique_key="k").enqueue(2)
    send.using(run_at=at, group="ada").enqueue(3)
    send.using(expires=0.5).enqueue(4)
    assert jobs.enqueued() == items
    # Equivalent spellings of an option compare equal.
    assert [
        send.using(delay=60, unique_key="k").item(2),
        send.using(run_at=at.timestamp(), group="ada").item(3),
    ] == items[1:3]
    assert send.using(delay=90, group="ada").item(3) in jobs.enqueued()
    assert send.item(2) not in jobs.enqueued()


def test_an_item_copies_its_arguments(app: rota.App, jobs: Any) -> None:
    @app.task
    def send_all(orders: list, labels: Any) -> None: ...  # type: ignore[type-arg]

    orders, labels = [1, 2], {"of": ["ada"]}
    items = [send_all.item(orders, labels)]
    orders.clear()
    labels["of"].clear()
    app.enqueue_many(items)
    assert [record.payload for record in jobs.records()] == [{"orders": [1, 2], "labels": {"of": ["ada"]}}]


def test_a_stored_job_prints_the_same_options_as_its_item(jobs: Any, send: Any) -> None:
    delayed = send.using(delay=timedelta(hours=1))
    delayed.enqueue(1)
    assert repr(jobs.enqueued()) == repr([delayed.item(1)])
    assert repr(jobs.enqueued()) == repr([send.item(1)]).replace("priority=3", "delay=3600, priority=3")


def test_unique_key_conflicts(jobs: Any, send: Any) -> None:
    first = send.using(unique_key="k").enqueue(1)
    again = send.using(unique_key="k").enqueue(2)
    assert (first.new, again.new, again.id) == (True, False, first.id)
    replaced = send.using(unique_key="k", on_conflict="replace").enqueue(3)
    assert (replaced.new, replaced.id, first.record().payload) == (False, first.id, {"order": 3})
    with pytest.raises(rota.DuplicateJob):
        send.using(unique_key="k", on_conflict="raise").enqueue(4)


@pytest.mark.parametrize(("until", "runs"), [(None, 1), ("start", 3)])
def test_task_that_is_its_own_duplicate_is_warned(
    app: rota.App, jobs: Any, caplog: pytest.LogCaptureFixture, until: Any, runs: int
) -> None:
    @app.task
    def poll(left: int) -> None:
        for _ in range(2 if left else 0):
            poll.using(unique_key="poll", unique_until=until).enqueue(left - 1)

    poll.using(unique_key="poll", unique_until=until).enqueue(2)

    assert app.drain() == runs
    assert ("unique_until='start'" in caplog.text) == (runs == 1)


@pytest.mark.parametrize("eager", [False, True])
def test_task_that_can_never_run_is_refused(app: rota.App, eager: bool) -> None:
    @app.task(expires=60)
    def remind() -> None: ...

    with app.testing(eager=eager) as jobs:
        deadline = jobs.clock.now() + 60
        late = remind.using(delay=60)
        for name, attempt in [
            ("delay=60", late.enqueue),
            ("delay=60", lambda: asyncio.run(late.aenqueue())),
            ("delay=60", lambda: app.enqueue_many([remind.item(), late.item()])),
            ("delay=60", lambda: app.start_batch([remind.item()], then=late.item())),
            ("delay=60", lambda: app.schedule("@daily", late.item())),
            ("delay=60", lambda: app.store.schedules.put("late", "@daily", late.item())),
            ("run_at=", remind.using(run_at=deadline).enqueue),
            ("no delay", remind.using(expires=0).enqueue),
        ]:
            with pytest.raises(ValueError, match=f"{name}.* expires="):
                attempt()
        assert jobs.records() == []

        remind.using(delay=59.999999).enqueue()
        remind.using(run_at=deadline - 0.001).enqueue()
        # A callback's expiry counts from the end of its batch.
        app.start_batch([remind.item()], then=remind.using(run_at=deadline).item())


def test_enqueue_many_is_atomic(app: rota.App, jobs: Any, send: Any) -> None:
    @app.task
    def other(order: int) -> None: ...

    send.using(unique_key="k").enqueue(0)
    results = app.enqueue_many([send.item(1), other.item(2), send.using(unique_key="k").item(3), send.item(4)])
    assert [result.new for result in results] == [True, True, False, True]
    assert sorted(job.payload["order"] for job in jobs.records()) == [0, 1, 2, 4]
    assert {result.record().queue for result in results} == {"mails", "default"}
    assert {job.max_attempts for job in jobs.records()} == {None, 3}
    with pytest.raises(rota.PayloadTooLarge):
        app.enqueue_many([send.item(5), rota.JobSpec("x" * 2_000_000, queue="default")])
    with pytest.raises(TypeError, match=r"task.item\(...\), got 5"):
        app.enqueue_many([send.item(5), 5])  # type: ignore[list-item]
    assert len(jobs.records()) == 4


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_enqueue_joins_an_external_transaction(jobs: Any, send: Any, sqlite_file: Path) -> None:
    with closing(sqlite3.connect(sqlite_file)) as db:
        for end in (db.rollback, db.commit):
            db.execute("BEGIN IMMEDIATE")
            send.using(tx=db).enqueue(1)
            end()
    assert jobs.enqueued() == [send.item(1)]


def test_a_transaction_of_another_database_is_refused(app: rota.App, send: Any) -> None:
    with (
        app.testing(),
        closing(sqlite3.connect(":memory:")) as db,
        pytest.raises(TypeError, match=r"app.testing\(url\)"),
    ):
        send.using(tx=db).enqueue(1)


def test_async_calls(app: rota.App, jobs: Any) -> None:
    @app.task
    async def double(number: int) -> int:
        return 2 * number

    async def main() -> None:
        first = await double.using(unique_key="k").aenqueue(4)
        again = await double.using(unique_key="k").aenqueue(4)
        assert (first.new, again.new) == (True, False)
        waiting = asyncio.create_task(first.aget(wait=20))
        await asyncio.sleep(0.01)
        assert await app.adrain() == 1
        assert await waiting == 8
        assert [record.state async for record in first.awatch()] == ["done"]
        assert (await first.arecord()).result == 8  # type: ignore[union-attr]
        assert not await first.acancel()

    asyncio.run(main())


# Names


def test_duplicate_names_are_rejected_but_a_reload_is_not(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    (tmp_path / "shop_app.py").write_text("import rota\napp = rota.App()\n")
    text = "from shop_app import app\n@app.task\ndef send() -> None: ...\n"
    for name in ("shop_mails", "shop_other"):
        (tmp_path / f"{name}.py").write_text(text)
    mails = importlib.import_module("shop_mails")
    first = mails.send
    importlib.reload(mails)
    assert mails.send is not first
    with pytest.raises(ValueError, match=r"two tasks are named 'send', shop_mails.send and shop_other.send"):
        importlib.import_module("shop_other")
    for name in ("shop_app", "shop_mails"):
        del sys.modules[name]


def test_wrappers_without_wraps_are_distinct_tasks(app: rota.App) -> None:
    """Both are named "wrapper", and the second one must not run the jobs of the first."""

    def logged(function: Any) -> Any:
        def wrapper(*args: Any) -> Any:
            return function(*args)

        return wrapper

    def send() -> None: ...
    def delete() -> None: ...

    app.task(logged(logged(send)))
    app.task(logged(logged(send)))
    with pytest.raises(ValueError, match=r"two tasks are named 'wrapper', .*\.send and .*\.delete: "):
        app.task(logged(logged(delete)))


def test_functions_from_a_factory_are_distinct_tasks(app: rota.App) -> None:
    """The second one must not run the jobs of the first. A notebook cell that is run again is compiled again."""

    def define(text: str, **options: Any) -> None:
        @app.task(**options)
        def say() -> str:
            return text

    define("yes")
    with pytest.raises(ValueError, match=r"named 'say', because .* in a loop or a function that ran twice: .*name="):
        define("no")
    define("no", name="say_no")
    for _ in range(2):
        cell: dict[str, Any] = {"__name__": "__main__"}
        exec("def notebook(): ...", cell)
        app.task(cell["notebook"])


def test_registering_the_same_function_again_is_not_reported(app: rota.App, caplog: pytest.LogCaptureFixture) -> None:
    def notify() -> None: ...

    app.task(notify)
    app.task(max_attempts=5, aliases=["tell"])(notify)

    assert caplog.messages == []


def test_invalid_functions_and_options_are_rejected(app: rota.App) -> None:
    def generator() -> Any:
        yield

    for function, message in ((generator, "that returns"), (5, "that returns"), (lambda: None, "a lambda has no name")):
        with pytest.raises(TypeError, match=message):
            app.task(function)

    def local() -> None: ...

    with pytest.raises(TypeError, match="top level of a module"):
        app.task(processes=True)(local)
    for options, error in (
        ({"max_attempts": 0}, ValueError),
        ({"timeout": "1"}, TypeError),
        ({"retry_on": "ConnectionError"}, TypeError),
        ({"queue": ""}, ValueError),
        ({"name": ""}, ValueError),
        ({"max_attempt": 1}, TypeError),
    ):
        with pytest.raises(error, match=min(options)):
            app.task(**options)(test_invalid_functions_and_options_are_rejected)  # type: ignore[call-overload]


def test_a_library_uses_the_store_of_the_app_that_includes_it(app: rota.App, jobs: Any) -> None:
    library, seen = rota.App("sqlite:////no/such/folder.db"), list[int]()

    @library.task
    def index(page: int) -> None:
        seen.append(page)

    app.include(library)
    index.enqueue(5)
    assert jobs.enqueued() == [index.item(5)]
    assert app.drain() == 1
    assert seen == [5]
    with pytest.raises(ValueError, match="include"):
        app.include(library)
    with pytest.raises(TypeError, match=r"include takes a rota\.App, such as library\.app, got <module"):
        app.include(rota)  # type: ignore[arg-type]


def test_a_shared_library_uses_the_running_apps_store(sqlite_file: Path) -> None:
    library, shop, admin = rota.App(), rota.App("memory://"), rota.App("memory://")

    @library.task
    def send(to: str) -> None: ...

    for app in (shop, admin):
        app.include(library)

        @app.task(name="order")
        def order(to: str) -> None:
            send.enqueue(to)

        app.enqueue_many([order.item("ada")])
        assert app.drain() == 2

    with pytest.raises(
        RuntimeError, match=r"apps with different stores, .* \(memory://\) and .* \(memory://\): choose"
    ):
        send.enqueue("bob")
    shop.enqueue_many([send.item("bob")])
    assert (shop.drain(), admin.drain()) == (1, 0)
    with admin.testing() as jobs:
        send.enqueue("eve")
        assert jobs.enqueued() == [send.item("eve")]
    for app in (shop, admin):
        app.bind(f"sqlite:///{sqlite_file}")
    send.enqueue("bob")
    assert admin.drain() == 1
    for app in (shop, admin):
        app.close()


# The store


def test_two_threads_cannot_test_one_app(app: rota.App) -> None:
    def test() -> None:
        with app.testing():
            raise AssertionError("both have the store")

    with ThreadPoolExecutor(1) as pool, app.testing() as jobs, app.testing():
        with pytest.raises(RuntimeError, match="another thread is in"):
            pool.submit(test).result()
        assert app.store is not jobs.store
    with app.testing():
        pass


def test_testing_refuses_a_store_that_has_jobs(app: rota.App, sqlite_file: Path) -> None:
    url = f"sqlite:///{sqlite_file}"
    with rota.open(url) as store:
        id = store.queue("orders").enqueue(1)
        with pytest.raises(ValueError, match=f"queue 'orders' has job {id}"), app.testing(url):
            pass
        assert store.queue("orders").get_job(id) is not None


def test_awaiting_a_sync_call_only_warns(app: rota.App, jobs: Any, send: Any) -> None:
    """An exception after the job is stored would make the caller retry and duplicate it."""

    async def main() -> None:
        with pytest.warns(RuntimeWarning, match=r"use task\.aenqueue") as warned:
            assert (await send.enqueue(1)).new
        assert warned.pop(RuntimeWarning).filename == __file__
        with pytest.warns(RuntimeWarning, match=r"app\.aenqueue_many"):
            assert len(await app.enqueue_many([send.item(2), send.item(3)])) == 2  # type: ignore[misc]
        with pytest.warns(RuntimeWarning, match=r"use app\.astart_batch"):
            assert (await app.start_batch([send.item(4)], then=send.item(5))).stats().total == 1  # type: ignore[misc]

    asyncio.run(main())
    assert len(jobs.enqueued()) == 4


def test_importing_an_app_opens_nothing(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(
        "import rota\napp = rota.App()\n"
        + "".join(f"@app.task\ndef task_{number}(order: int) -> None: ...\n" for number in range(100))
    )
    program = (
        "import sys, threading, shop\n"
        "print(threading.active_count(), [m for m in sys.modules if m.startswith(('asyncio', 'rota.worker', 'pyd'))])"
    )
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert done.stdout == "1 []\n"
    assert [path.name for path in tmp_path.iterdir() if path.suffix != ""] == ["shop.py"]


def test_an_application_factory_cannot_replace_the_test_store(app: rota.App, send: Any, tmp_path: Path) -> None:
    production = tmp_path / "production.db"

    with app.testing() as jobs:
        app.bind(f"sqlite:///{production}")
        send.enqueue(42)

        assert jobs.enqueued() == [send.item(42)]
    assert not production.exists()
