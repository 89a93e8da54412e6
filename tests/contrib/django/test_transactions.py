"""Tasks in the project's own database: committed or rolled back with it."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from asgiref.sync import sync_to_async
from django.core.management import CommandError, call_command
from django.db import transaction

import rota
from rota.contrib.django.apps import migrate
from rota.contrib.django.management.commands.rota_worker import Command
from rota.utils.notifier import queue_address
from support.sqlite import report_worker, restore_release

from .project import Project, framework, project

TABLE = "CREATE TABLE IF NOT EXISTS notes (text varchar(100))"


@pytest.fixture
def site(make: Callable[..., Project]) -> Any:
    created = make()
    created.execute(TABLE)
    created.execute("DELETE FROM notes")
    yield created
    if created.connection.vendor == "postgresql":
        created.execute("DROP TABLE notes")


def rolled_back(site: Project, act: Callable[[], Any]) -> Any:
    """Call a function in a transaction that is rolled back, and return its value."""
    try:
        with transaction.atomic(using=site.alias):
            done = act()
            raise RuntimeError
    except RuntimeError:
        return done


def pending(site: Project) -> int:
    return site.store.queue("default").stats().pending


def test_a_task_is_committed_with_the_row(site: Project) -> None:
    with transaction.atomic(using=site.alias):
        site.execute("INSERT INTO notes (text) VALUES (%s)", "ada")
        result = site.jobs.add.enqueue(1)
        assert pending(site) == 0
        # This transaction sees its own task.
        assert site.jobs.add.get_result(result.id) == result
    assert (pending(site), site.notes()) == (1, ["ada"])
    assert site.drain() == 1
    result.refresh()
    assert result.return_value == 1


def test_a_result_cannot_be_read_until_the_commit(site: Project) -> None:
    task = site.app.task(name="five", keep_done=600)(lambda: 5)
    with transaction.atomic(using=site.alias):
        result = task.enqueue()
        assert result.record() is None
        with pytest.raises(ValueError, match="it is uncommitted"):
            result.get(0)
        with pytest.raises(ValueError, match="it is uncommitted"):
            list(result.stream())
    site.drain()
    assert task.get_result(result.id).get(0) == 5


def test_a_task_is_rolled_back_with_the_row(site: Project) -> None:
    def view() -> Any:
        site.execute("INSERT INTO notes (text) VALUES (%s)", "ada")
        return site.jobs.add.enqueue(1)

    result = rolled_back(site, view)
    assert (pending(site), site.notes()) == (0, [])
    assert site.drain() == 0
    with pytest.raises(framework.TaskResultDoesNotExist):
        result.refresh()


def test_reading_a_result_does_not_wait_for_writers(site: Project) -> None:
    with site.store.transaction() as tx:
        tx.enqueue("default", 1)
        with transaction.atomic(using=site.alias), pytest.raises(framework.TaskResultDoesNotExist):
            site.jobs.add.get_result("1-" + "x" * 24)


def test_an_inner_block_is_rolled_back_alone(site: Project) -> None:
    with transaction.atomic(using=site.alias):
        site.jobs.add.enqueue(1)
        rolled_back(site, lambda: site.jobs.add.enqueue(2))
        site.jobs.add.enqueue(3)
    assert site.drain() == 2
    assert site.jobs.calls == [(1, 0), (3, 0)]


def test_without_a_transaction_the_job_is_visible_immediately(site: Project) -> None:
    site.jobs.add.enqueue(1)
    assert pending(site) == 1


def test_manual_transactions_are_joined(site: Project) -> None:
    transaction.set_autocommit(False, using=site.alias)
    try:
        site.jobs.add.enqueue(1)
        assert pending(site) == 0
        transaction.rollback(using=site.alias)
        assert pending(site) == 0
        site.jobs.add.enqueue(2)
        transaction.commit(using=site.alias)
        assert pending(site) == 1
    finally:
        transaction.set_autocommit(True, using=site.alias)


def test_only_a_commit_wakes_workers(site: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    woken: list[str] = []
    monkeypatch.setattr(site.store.session.notifier, "wake", woken.append)
    rolled_back(site, lambda: site.jobs.add.enqueue(1))
    assert woken == []
    with transaction.atomic(using=site.alias):
        site.jobs.add.enqueue(2)
        assert woken == []
    assert woken == [queue_address("default")]


def test_the_store_may_be_opened_within_a_transaction(site: Project) -> None:
    """This happens in a process's first request."""
    site.app.close()
    with transaction.atomic(using=site.alias):
        site.execute("INSERT INTO notes (text) VALUES (%s)", "ada")
        result = site.jobs.add.enqueue(1)
    assert site.jobs.add.get_result(result.id).status == "READY"


def test_enqueue_without_tables_suggests_migrate(tmp_path: Path) -> None:
    with sqlite3.connect(tmp_path / "new.db") as connection:
        connection.execute(TABLE)
    connection.close()
    url = f"sqlite:///{tmp_path / 'new.db'}"
    with project(url, store={"busy_timeout": 0.1}) as site, transaction.atomic(using=site.alias):
        site.execute("INSERT INTO notes (text) VALUES (%s)", "ada")
        with pytest.raises(rota.EngineBusy) as caught:
            site.jobs.add.enqueue(1)
    assert "Rota's tables are created by `manage.py migrate`" in caught.value.__notes__[0]


def test_the_refusal_beside_an_old_worker_does_not_suggest_migrate(tmp_path: Path) -> None:
    restore_release("0.1.0", path := tmp_path / "old.db")
    with project(f"sqlite:///{path}") as site:
        report_worker(path, "old", "0.1.0", 1_700_000_000)
        with pytest.raises(rota.SchemaMismatch, match="stop them") as caught:
            site.jobs.add.enqueue(1)
        assert not hasattr(caught.value, "__notes__")

        with pytest.raises(CommandError, match="stop them"):
            migrate(site.alias, verbosity=0)


def test_a_worker_without_tables_suggests_migrate(postgres_url: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO", "rota")  # The command sets this level, and caplog restores it.
    with (
        project(postgres_url, store={"schema": "absent"}),
        pytest.raises(CommandError, match=r"'absent'(.|\n)*Rota's tables are created by `manage.py migrate`"),
    ):
        call_command(Command())


def test_task_enqueued_is_sent_on_commit(site: Project) -> None:
    received: list[str] = []

    def enqueued(task_result: Any, **kwargs: Any) -> None:
        received.append(task_result.id)

    framework.signals.task_enqueued.connect(enqueued)
    try:
        rolled_back(site, lambda: site.jobs.add.enqueue(1))
        assert received == []
        with transaction.atomic(using=site.alias):
            result = site.jobs.add.enqueue(1)
            assert received == []
        assert received == [result.id]
    finally:
        framework.signals.task_enqueued.disconnect(enqueued)


def test_a_failing_task_enqueued_receiver_spares_later_commit_hooks(site: Project) -> None:
    later = Mock()

    def enqueued(**kwargs: Any) -> None:
        raise ConnectionError("the metrics server is down")

    framework.signals.task_enqueued.connect(enqueued)
    try:
        with transaction.atomic(using=site.alias):
            site.jobs.add.enqueue(1)
            transaction.on_commit(later, using=site.alias)
    finally:
        framework.signals.task_enqueued.disconnect(enqueued)
    later.assert_called_once()


def test_async_code_uses_djangos_database_thread(site: Project) -> None:
    async def program() -> None:
        await sync_to_async(rolled_back)(site, lambda: site.jobs.add.enqueue(1))
        await site.jobs.add.aenqueue(2)

    asyncio.run(program())
    assert site.drain() == 1
    assert site.jobs.calls == [(2, 0)]


@pytest.mark.parametrize("name", ["touch_database", "atouch_database"])
def test_tasks_can_use_the_database(site: Project, name: str) -> None:
    result = getattr(site.jobs, name).enqueue(site.alias, "from a task")
    assert site.drain() == 1
    result.refresh()
    assert str(result.status) == "SUCCESSFUL", result.errors
    assert site.notes() == ["from a task"]


def test_a_lost_connection_is_replaced_for_the_next_job(site: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    """This applies to any app, except inside a test's transaction or when the test blocks database access."""
    app = rota.App("memory://")

    @app.task
    def note(text: str, lose: bool = False) -> None:
        site.execute("INSERT INTO notes (text) VALUES (%s)", text)
        if lose:
            site.connection.connection.close()

    @app.task
    async def anote(text: str, lose: bool = False) -> None:
        await sync_to_async(note)(text, lose)

    for task in (note, anote):
        task.enqueue("first", lose=True)
        task.enqueue("second")
        assert app.drain() == 2
    with transaction.atomic(using=site.alias):
        note.enqueue("third")
        assert app.drain() == 1
        assert site.notes() == ["first", "first", "second", "second", "third"]
    # Block an open connection the way pytest-django does.
    monkeypatch.setattr(site.connection, "ensure_connection", Mock(side_effect=RuntimeError("no access")))
    app.task(name="other")(lambda: None).enqueue()
    assert app.drain() == 1
    app.close()


def test_signals_and_atomic_steps_join_the_transaction(site: Project) -> None:
    """Contract: F2, F7."""
    author = rota.Signal("author", str)

    @contextmanager
    def begin() -> Iterator[Any]:
        with transaction.atomic(using=site.alias):
            yield site.connection

    @rota.atomic(begin)
    def write(connection: Any, text: str) -> None:
        site.execute("INSERT INTO notes (text) VALUES (%s)", text)

    @site.app.task
    def flow() -> None:
        job = rota.current_job()
        job.step("write", write, job.receive(author, timeout=60))
        job.sleep("rest", 60)

    result = flow.enqueue()
    site.drain()
    assert rolled_back(site, lambda: result.send(author, "bob"))
    with transaction.atomic(using=site.alias):
        assert result.send(author, "ada")

    assert site.drain(advance=True) == 2
    assert site.notes() == ["ada"]

    kept, cancelled = flow.enqueue(), flow.enqueue()
    site.drain()
    assert rolled_back(site, kept.cancel)
    with transaction.atomic(using=site.alias):
        assert cancelled.cancel()
    site.drain()
    assert (kept.record().state, cancelled.record()) == ("pending", None)
