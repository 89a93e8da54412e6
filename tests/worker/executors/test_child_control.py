"""Timeouts of stuck child processes, and what a task in a child asks of its worker. Contract: K4, K15."""

from __future__ import annotations

import importlib
import os
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker.executors import process
from support.wait import WAIT_TIMEOUT, until
from support.workers import SQLITE

pytestmark = SQLITE

APP = """
import multiprocessing, os, pathlib, time
import rota

app = rota.App()
if multiprocessing.parent_process() and pathlib.Path(__file__).with_name("hang").exists():
    time.sleep(600)

@app.task(processes=True, timeout=0.5, max_attempts=1)
def render(text: str) -> None: ...

@app.task(processes=True)
def find_pid() -> int:
    return os.getpid()

@app.task(processes=True)
def call(method: str) -> None:
    getattr(app, method)()
"""


@pytest.fixture
def shop(store: rota.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Any]:
    (tmp_path / "child_shop.py").write_text(APP)
    monkeypatch.syspath_prepend(tmp_path)
    module = importlib.import_module("child_shop")
    module.app.bind(store)
    yield module
    del sys.modules["child_shop"]


def test_hung_start_times_out(shop: Any, running: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "START_ALLOWANCE", 0)
    (tmp_path / "hang").touch()
    job = shop.render.enqueue("")
    running(shop.app, burst=True).join()
    assert (job.record().state, "timed out" in job.record().last_error) == ("dead", True)


def test_frozen_child_times_out_while_it_is_sent_a_large_job(
    shop: Any, running: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(process, "CLEANUP_TIMEOUT", 0.1)
    running(shop.app, concurrency=1)
    os.kill(shop.find_pid.enqueue().get(wait=WAIT_TIMEOUT), signal.SIGSTOP)
    job = shop.render.enqueue("x" * 600_000)
    until(lambda: job.record().state == "dead")
    assert "timed out" in job.record().last_error


@pytest.mark.parametrize("method", ["stop", "finish"])
def test_task_stops_its_worker(shop: Any, store: rota.Store, running: Any, method: str) -> None:
    shop.call.enqueue(method)
    running(shop.app, concurrency=1).join()
    stats = store.queue().stats()
    assert (shop.app.stop_reason, stats.pending, stats.processing) == ("requested", 0, 0)
