"""One commit hook's error does not lose a committed transaction's jobs. Contract: X4."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from unittest.mock import Mock

import django
import pytest
from django.db import transaction
from django.db.backends.base.base import BaseDatabaseWrapper

import rota

from .project import Project, framework
from .stores import payloads, project_with


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Iterator[Project]:
    with project_with("separate", request) as site:
        yield site


def fail() -> None:
    raise KeyError("the application's hook")


def test_the_applications_error_skips_only_its_own_later_hooks(site: Project) -> None:
    later, signalled = Mock(), Mock()

    def receiver(**kwargs: object) -> None:
        signalled()

    @transaction.atomic(using=site.alias)
    def view() -> None:
        site.connection.on_commit(fail)
        site.connection.on_commit(later)
        site.store.queue("raw").enqueue("kept")
        site.jobs.add.enqueue(1)

    framework.signals.task_enqueued.connect(receiver)
    try:
        with pytest.raises(KeyError):
            view()
    finally:
        framework.signals.task_enqueued.disconnect(receiver)
    assert (payloads(site, "raw"), site.drain(), later.call_count, signalled.call_count) == (["kept"], 1, 0, 1)


def test_a_refused_write_skips_nothing_and_the_first_error_is_raised(
    site: Project, caplog: pytest.LogCaptureFixture
) -> None:
    queue, seen = site.store.queue("raw"), []
    keyed = partial(queue.enqueue, unique_key="export", on_conflict="raise")
    keyed("holder")

    @transaction.atomic(using=site.alias)
    def view() -> None:
        keyed("duplicate")
        site.connection.on_commit(lambda: seen.append(payloads(site, "raw")))
        queue.enqueue("first")
        site.connection.on_commit(lambda: seen.append(payloads(site, "raw")))
        site.connection.on_commit(fail)
        queue.enqueue("second")

    with pytest.raises(rota.DuplicateJob):
        view()
    assert seen == [["holder"], ["holder", "first"]]
    assert payloads(site, "raw") == ["holder", "first", "second"]
    assert "the application's hook" in caplog.text


def test_an_outage_keeps_an_ack_from_overtaking_its_successor(site: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    queue = site.store.queue("raw")
    queue.enqueue("first")
    job = queue.claim_one()

    @transaction.atomic(using=site.alias)
    def consume() -> None:
        queue.enqueue_many(["successor", "another"])
        job.ack()

    monkeypatch.setattr(type(queue.context.engine), "enqueue", Mock(side_effect=rota.EngineUnavailable("down")))
    with pytest.raises(rota.EngineUnavailable) as caught:
        consume()
    assert "The transaction has committed" in caught.value.__notes__[-1]
    assert payloads(site, "raw") == ["first"]


def test_robust_hooks_and_their_own_blocks_work_as_in_django(site: Project) -> None:
    queue = site.store.queue("raw")

    @transaction.atomic(using=site.alias)
    def nested() -> None:
        queue.enqueue("nested")

    with transaction.atomic(using=site.alias):
        site.connection.on_commit(fail, robust=True)
        site.connection.on_commit(nested)
        queue.enqueue("last")
    assert payloads(site, "raw") == ["last", "nested"]  # In the order of the calls, which reserve their IDs.


def test_a_missing_hook_runner_is_named_before_the_commit(site: Project) -> None:
    message = f"Django {django.__version__} has no 'run_and_clear_commit_hooks'"
    with transaction.atomic(using=site.alias), pytest.MonkeyPatch.context() as patch:
        patch.delattr(BaseDatabaseWrapper, "run_and_clear_commit_hooks")
        with pytest.raises(RuntimeError, match=message):
            site.store.queue("raw").enqueue(1)
    assert payloads(site, "raw") == []
