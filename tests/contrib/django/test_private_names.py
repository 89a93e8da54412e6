"""A release of Django or asgiref that drops a private name causes an error, and never turns a guard off."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Any

import asgiref
import django
import pytest
from asgiref.sync import AsyncToSync
from django.core import mail
from django.db import transaction
from django.test import utils

import rota

from .project import Project, project


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Project]:
    with project(f"sqlite:///{tmp_path}/project.db", url=f"sqlite:///{tmp_path}/jobs.db") as site:
        yield site


def names(name: str) -> AbstractContextManager[Any]:
    return pytest.raises(RuntimeError, match=f"Django {django.__version__} has no '{name}'")


@contextmanager
def without(owner: object, name: str) -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.delattr(owner, name)
        yield


@pytest.mark.parametrize("name", ["_TestState", "saved_data"])
def test_a_test_run_that_cannot_be_recognized_does_not_reach_the_real_store(
    site: Project, name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    for original in ("_TestState", "setup_test_environment", "teardown_test_environment"):
        source = inspect.getsource(getattr(utils, original))
        monkeypatch.delattr(utils, original)
        exec(source.replace(name, "renamed"), vars(utils))
    site.app.by_name("outside a test run").enqueue()
    utils.setup_test_environment()
    try:
        with names(name):
            site.app.by_name("in a test run").enqueue()
    finally:
        utils.teardown_test_environment()
        vars(utils).pop("renamed", None)
    with rota.open(f"sqlite:///{tmp_path}/jobs.db") as real:
        assert real.queue("default").stats().pending == 1


def test_an_outbox_alone_is_no_test_run(site: Project, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mail, "outbox", [], raising=False)
    assert site.store.url.startswith("sqlite")


@pytest.mark.parametrize("name", ["_from_testcase", "atomic_blocks"])
def test_an_enqueue_names_what_a_transaction_lacks(site: Project, name: str) -> None:
    block = transaction.atomic(site.alias)
    with block, without(block if name == "_from_testcase" else site.connection, name), names(name):
        site.app.by_name("mail").enqueue()
    assert site.store.queue("default").stats().pending == 0


@pytest.mark.parametrize("name", ["savepoint_state", "run_on_commit", "commit_on_exit"])
def test_an_enqueue_names_what_it_needs_to_follow_savepoints(site: Project, name: str) -> None:
    with transaction.atomic(site.alias), without(site.connection, name), names(name):
        site.store.queue().enqueue("mail")
    assert site.store.queue().stats().pending == 0


def test_a_savepoints_name_ends_with_its_number(site: Project) -> None:
    with transaction.atomic(site.alias):
        assert site.connection.savepoint().endswith(f"_x{site.connection.savepoint_state}")


def assert_job_failed(site: Project, name: str, library: Any) -> None:
    (job,) = site.store.queue("default").jobs()
    assert f"{library.__version__} has no {name!r}" in str(job.last_error)


def test_a_job_does_not_run_without_its_transaction_guard(site: Project) -> None:
    site.app.task(name="note")(lambda: None).enqueue()
    with without(site.connection, "atomic_blocks"):
        site.drain()
    assert_job_failed(site, "atomic_blocks", django)


async def note() -> None: ...


def test_an_async_job_does_not_run_without_knowing_the_waiting_thread(site: Project) -> None:
    site.app.task(note).enqueue()
    with without(AsyncToSync, "executors"):
        site.drain()
    assert_job_failed(site, "executors", asgiref)


def test_an_async_job_does_not_run_without_knowing_which_thread_waits(site: Project) -> None:
    site.app.task(note).enqueue()
    AsyncToSync.executors.current = ThreadPoolExecutor()  # It has no `_work_thread`.
    try:
        site.drain()
    finally:
        AsyncToSync.executors.current = None
    assert_job_failed(site, "_work_thread", asgiref)
