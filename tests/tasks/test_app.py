"""Task defaults, routing, names, discovery, store options, and errors for Celery habits."""

from __future__ import annotations

import importlib
import math
import sys
from collections.abc import Callable, Iterator
from datetime import date
from pathlib import Path
from typing import Any

import pytest

import rota
from support.scripts import run_python, write_files


def test_a_tasks_own_options_override_the_defaults() -> None:
    app = rota.App(task_defaults={"max_attempts": 5, "queue": "mail", "fail_on": KeyError})

    @app.task
    def plain() -> None:
        raise KeyError

    @app.task(max_attempts=math.inf, queue="default", fail_on=())
    def custom() -> None:
        raise KeyError

    with app.testing() as jobs:
        plain.enqueue()
        custom.enqueue()
        app.drain(raises=False)

        assert [(job.queue, job.max_attempts, job.state) for job in jobs.records()] == [
            ("mail", 5, "dead"),
            ("default", None, "pending"),
        ]


@pytest.mark.parametrize("defaults", [{"max_attempts": 0}, {"timeout": "1"}, {"name": "x"}, {"retries": 1}])
def test_invalid_defaults_are_rejected_immediately(defaults: dict[str, Any]) -> None:
    with pytest.raises((TypeError, ValueError), match=min(defaults)):
        rota.App(task_defaults=defaults)


def test_a_job_can_be_routed_to_another_queue(app: rota.App, jobs: Any) -> None:
    app.queue("urgent", ordered=True)

    @app.task
    def where() -> str | None:
        return rota.current_job().queue

    urgent = where.using(queue="urgent", group="ada")
    results = [where.enqueue(), urgent.get_result(urgent.enqueue().id), *app.enqueue_many([urgent.item()])]

    assert app.drain() == 3
    assert [result.get(wait=0) for result in results] == ["default", "urgent", "urgent"]


def test_routing_to_an_undeclared_queue_warns_once(app: rota.App, caplog: pytest.LogCaptureFixture) -> None:
    task = app.task(lambda: None, name="send")
    for queue in ("default", "urgnet", "urgnet"):
        task.using(queue=queue).enqueue()

    (message,) = caplog.messages
    assert "app.queue('urgnet')" in message


def test_a_task_can_be_enqueued_by_name_without_importing_it(app: rota.App, jobs: Any) -> None:
    @app.task(queue="reports")
    def year(day: date) -> int:
        return day.year

    remote = rota.App(app.store).by_name("year", queue="reports", keep_done=60)
    results = [remote.enqueue(day="2030-01-31"), app.by_name("year").enqueue(date(2031, 1, 1))]
    with pytest.raises(TypeError, match="keyword"):
        remote.enqueue("2030-01-31")
    with pytest.raises(TypeError, match=r"unannotated values.*day"):
        remote.enqueue(day={date(2030, 1, 31)})

    assert app.drain() == 2
    assert [result.get(wait=0) for result in results] == [2030, 2031]


def test_a_renamed_task_runs_jobs_with_its_old_name(app: rota.App) -> None:
    old = app.by_name("twice", keep_done=60).enqueue(number=4)

    @app.task(aliases=["twice"])
    def double(number: int) -> int:
        return 2 * number

    assert app.drain() == 1
    assert (old.get(wait=0), double.item(1).name) == (8, "double")
    with pytest.raises(ValueError, match="two tasks are named 'twice'"):
        app.task(lambda: None, name="twice")


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    """A package with task modules at several depths. Its `app` is still to be set."""
    task = "from bookshop import app\n@app.task\ndef {}() -> None: ...\n"
    files = {
        "__init__.py": "",
        "tasks.py": task.format("top"),
        "billing/invoices/tasks.py": task.format("nested"),
        "mail/tasks/__init__.py": "",
        "mail/tasks/welcome.py": task.format("in_package"),
        "mail/jobs.py": task.format("top"),
        **dict.fromkeys(["views.py", "tests/tasks.py", "mail/tasks/__main__.py"], "raise AssertionError"),
    }
    write_files(tmp_path / "bookshop", files)
    monkeypatch.syspath_prepend(tmp_path)
    yield importlib.import_module("bookshop")
    for name in [name for name in sys.modules if name.startswith("bookshop")]:
        del sys.modules[name]


def test_the_worker_discovers_task_modules(shop: Any) -> None:
    shop.app = rota.App("memory://")
    shop.app.discover("bookshop")
    for name in ("top", "nested", "in_package"):
        shop.app.by_name(name).enqueue()

    assert "bookshop.tasks" not in sys.modules
    assert shop.app.drain() == 3


def test_a_listed_package_is_imported_with_its_submodules(shop: Any) -> None:
    shop.app = rota.App("memory://", modules=["bookshop.mail.tasks"])
    shop.app.by_name("in_package").enqueue()

    assert shop.app.drain() == 1


@pytest.mark.parametrize(
    ("module", "message"),
    [("jobs", r"bookshop.tasks.top and bookshop.mail.jobs.top.*name="), ("taks", "no module named 'taks'")],
)
def test_discovery_reports_name_clashes_and_empty_searches(shop: Any, module: str, message: str) -> None:
    shop.app = rota.App("memory://", modules=["bookshop.tasks"])
    shop.app.discover("bookshop", module=module)

    with pytest.raises(ValueError, match=message):
        shop.app.drain()


@pytest.mark.parametrize(
    ("habit", "equivalent"),
    [
        (lambda app, task: task.delay(1), ".enqueue("),
        (lambda app, task: task.apply_async((1,)), ".using(...).enqueue("),
        (lambda app, task: task.apply((1,)), "eager=True"),
        (lambda app, task: task.s(1), ".item("),
        (lambda app, task: task.using(countdown=5), "delay="),
        (lambda app, task: task.enqueue(1, countdown=5), "delay="),
        (lambda app, task: task.using(eta=5), "run_at="),
        (lambda app, task: task.get_result(1).revoke(), ".cancel()"),
        (lambda app, task: app.task(bind=True), "current_job()"),
        (lambda app, task: app.task(max_retries=3), "max_attempts="),
        (lambda app, task: app.task(time_limit=1), "timeout=..., processes=True"),
        (lambda app, task: app.task(soft_time_limit=1), "timeout=..., processes=True"),
        (lambda app, task: app.on_failure, "on_dead"),
        (lambda app, task: app.send_task("send"), "by_name("),
        (lambda app, task: rota.App("shop", broker="redis://"), "first argument"),
        (lambda app, task: rota.App(max_attempts=5), "task_defaults="),
    ],
)
def test_celery_habits_get_an_error_with_the_equivalent(
    app: rota.App, habit: Callable[..., Any], equivalent: str
) -> None:
    with pytest.raises((AttributeError, TypeError)) as caught:
        habit(app, app.task(lambda order: None, name="send"))

    assert equivalent in str(caught.value)


@pytest.mark.parametrize("option", [{"default_retry_delay": 60}, {"retry_kwargs": {"countdown": 60}}], ids=str)
def test_the_hint_for_a_fixed_retry_delay_gives_one(app: rota.App, option: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match="backoff=lambda attempt, error: seconds"):
        app.task(**option)
    task = app.task(lambda: 1 / 0, name="divide", backoff=lambda attempt, error: 60)

    with app.testing() as jobs:
        result: Any = task.enqueue()
        for _ in range(2):
            app.drain(raises=False)
            assert result.record().run_at - jobs.clock.now() == pytest.approx(60)
            jobs.clock.advance(60)


def test_the_hint_for_rate_limit_limits_the_task(app: rota.App) -> None:
    with pytest.raises(TypeError, match=r"app.queue\(name, rate=...\), with queue=name on the task"):
        app.task(rate_limit="1/h")  # type: ignore[call-overload]
    app.queue("mail", rate="1/h")
    task = app.task(lambda: None, name="send", queue="mail")

    with app.testing():
        app.enqueue_many([task.item(), task.item()])
        assert app.drain() == 1


@pytest.mark.parametrize("name", ["failed", "ready", "state", "status", "successful"])
def test_the_hint_for_a_results_state_warns_that_the_record_may_be_gone(app: rota.App, name: str) -> None:
    with app.testing():
        dropped: Any = app.task(lambda: None, name="dropped").enqueue()
        kept: Any = app.task(lambda: None, name="kept", keep_done=60).enqueue()
        app.drain()

        with pytest.raises(AttributeError, match=r"record\(\) is None once the job has succeeded.*keep_done="):
            getattr(dropped, name)
        assert (dropped.record(), kept.record().state) == (None, "done")


@pytest.mark.parametrize(
    "option",
    [{"timeout": 5}, {"max_attempts": 5}, {"backoff": 5}, {"keep_done": 5}, {"keep_dead": 5}, {"fail_on": KeyError}],
)
def test_a_task_option_in_using_is_sent_to_the_decorator(app: rota.App, option: dict[str, Any]) -> None:
    (name,) = option
    with pytest.raises(TypeError, match=rf"using\(\) has no option '{name}': use @app.task\({name}=...\)"):
        app.task(lambda: None, name="send").using(**option)

    assert app.task(lambda: None, name="other", **option).enqueue().new


def test_using_copies_its_headers(app: rota.App) -> None:
    send, headers, items = app.task(lambda: None, name="send"), {}, []
    for tenant in ("acme", "globex"):
        headers["tenant"] = tenant
        items.append(send.using(headers=headers).item())

    assert [result.record().headers["tenant"] for result in app.enqueue_many(items)] == ["acme", "globex"]
    with pytest.raises(TypeError, match="headers must be a dict"):
        send.using(headers="tenant").enqueue()


def test_queue_options_merge_with_those_of_libraries(app: rota.App) -> None:
    billing, ledger = rota.App(), rota.App()
    ledger.queue("ledger", ordered=True, rate="100/s", max_running=1)
    billing.queue("ledger", max_running=2, rate="50/s")
    billing.include(ledger)
    app.include(billing)
    app.queue("ledger", concurrency=20, max_running=3)
    ledger.task(lambda: None, name="post", queue="ledger").using(group="account 7").enqueue()
    app.drain()

    options = app.store.queue("ledger").options()
    assert (options["ordered"], options["rate"], options["max_running"]) == (True, "50/s", 3)


def test_an_app_can_turn_a_librarys_queue_option_off(app: rota.App) -> None:
    library = rota.App()
    library.queue("ledger", ordered=True)
    app.include(library)
    app.queue("ledger", ordered=False, max_running_per_group=5)
    library.task(lambda: None, name="post", queue="ledger").enqueue()
    app.drain()

    assert app.store.queue("ledger").options()["max_running_per_group"] == 5


def test_an_app_takes_the_options_of_open() -> None:
    app = rota.App("memory://", max_payload_bytes=20)

    with pytest.raises(rota.PayloadTooLarge):
        app.by_name("send").enqueue(text="x" * 20)
    with pytest.raises(TypeError, match="already open"):
        rota.App(app.store, pool_size=2)


PARENT_AND_CHILD = """
import json, redis, rota

class Reversed:
    def encode(self, value): return json.dumps(value)[::-1]
    def decode(self, text): return json.loads(text[::-1])

URL = {url!r}
app = rota.App({arguments})

@app.on_enqueue
def add_header(spec):
    spec.headers["parent"] = str(rota.current_job().name)

@app.task(processes=True, max_attempts=1)
def first(number: int) -> int:
    return second.enqueue(number).id

@app.task
def second(number: int) -> tuple[int, str]:
    return number, rota.current_job().headers["parent"]

def main():
    result = first.enqueue(7)
    app.run(burst=True)
    print(*second.get_result(result.get(wait=0)).get(wait=0))
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("fixture", "arguments"),
    [
        ("valkey_url", "redis.Redis.from_url(URL.replace('valkey', 'redis', 1).partition('?')[0])"),
        ("postgres_url", "URL, password=lambda: 'rotated', codec=Reversed()"),
    ],
    ids=["redis-client", "password-callable"],
)
def test_child_processes_use_store_options_that_cannot_be_pickled(
    tmp_path: Path, request: pytest.FixtureRequest, fixture: str, arguments: str
) -> None:
    write_files(
        tmp_path, {"shop.py": PARENT_AND_CHILD.format(url=request.getfixturevalue(fixture), arguments=arguments)}
    )

    assert run_python(tmp_path, "-c", "import shop; shop.main()") == "7 first\n"


def test_qualified_names_hooks_and_defaults_apply_per_task() -> None:
    app = rota.App("memory://", qualified_names=True, task_defaults={"queue": "slow", "expires": 60})
    events: list[Any] = []

    def send() -> None: ...

    send.__module__ = "billing.tasks"
    other = app.task(queue=None, expires=5)(send)

    @app.microbatch(size=10)  # type: ignore[no-redef]
    def send(numbers: list[int]) -> list[int]:
        return [number * 2 for number in numbers]

    batched: Any = send
    batched.on_enqueue(lambda spec: events.append((spec.name, spec.queue, spec.expires)))
    batched.on_success(lambda job, result: events.append(result))
    other.on_dead(lambda job, error: events.append(error))

    assert other.item().name == "billing.tasks.send"
    assert (other.item().queue, other.item().expires, other.using(expires=9).item().expires) == ("slow", 5, 9)
    with app.testing(eager=True):
        other.enqueue()
        batched.enqueue(2)
    assert events == [(f"{__name__}.send", "slow", 60), 4]
