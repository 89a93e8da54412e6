"""The options of App.run."""

from __future__ import annotations

import os
import threading
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.worker import config
from rota.worker.config import parse_address, parse_memory
from support.scripts import write_files
from support.wait import FOREVER, WAIT_TIMEOUT
from support.workers import (
    MEMORY,
    HandlerApp,
)


@MEMORY
def test_queues_and_concurrency_override_the_app(store: rota.Store) -> None:
    app, barrier = HandlerApp(store), threading.Barrier(3)
    for name in ("a", "b"):
        app.handles(name, concurrency=1)(lambda payload: barrier.wait(WAIT_TIMEOUT))
        store.queue(name).enqueue_many(range(3))
    app.run(queues=["b"], concurrency=3, burst=True)
    assert [store.queue(name).stats().pending for name in ("a", "b")] == [3, 0]


def test_burst_runs_newly_enqueued_jobs_but_not_delayed_ones(store: rota.Store) -> None:
    app, seen = rota.App(store), list[int]()

    @app.task
    def count_down(number: int) -> None:
        seen.append(number)
        if number > 1:
            count_down.enqueue(number - 1)

    count_down.using(delay=FOREVER).enqueue(100)
    app.start_batch([count_down.item(3)], then=count_down.item(0))
    app.run(burst=True)
    assert (sorted(seen), app.stop_reason) == ([0, 1, 2, 3], "burst")


@pytest.mark.parametrize(
    ("options", "error", "message"),
    [
        ({"queues": ["typo"]}, ValueError, r"unknown queue 'typo'.*\['q'\]"),
        ({"queues": "q"}, TypeError, "list of names"),
        ({"queues": []}, ValueError, "queues is empty"),
        ({"concurrency": 0}, ValueError, "concurrency"),
        ({"max_jobs": 0}, ValueError, "max_jobs"),
        ({"max_memory": 500}, ValueError, "500MB"),
        ({"max_memory": "lots"}, ValueError, "'lots'"),
        *(({"health": value}, ValueError, "health must be a port") for value in (-1, 65_536, "", "host:٣", True)),
    ],
)
def test_invalid_options_are_rejected_before_the_store_is_opened(
    tmp_path: Path, options: Any, error: type[Exception], message: str
) -> None:
    app = HandlerApp(f"sqlite:///{tmp_path}/jobs.db")
    app.handles("q")(print)
    with pytest.raises(error, match=message):
        app.run(**options)
    assert list(tmp_path.iterdir()) == []


def test_sizes_and_addresses_are_parsed() -> None:
    assert {parse_memory(size) for size in (2**29, "512MB", "512 MiB", "0.5g", "512Mi")} == {2**29}
    assert {parse_address(address) for address in (80, "80", ":80")} == {("127.0.0.1", 80)}
    assert parse_address("[::1]:80") == ("::1", 80)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, 64),
        ({"cpu.max": "max 100000"}, 64),
        ({"cpu.max": "50000 100000"}, 1),
        ({"cpu.max": "9900000 100000"}, 64),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 64),
        ({"cpu/cpu.cfs_quota_us": "250000", "cpu/cpu.cfs_period_us": "100000"}, 3),
    ],
)
def test_cpu_count_respects_the_container_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, files: dict[str, str], expected: int
) -> None:
    write_files(tmp_path, files)
    monkeypatch.setattr(config, "CGROUP", tmp_path)
    monkeypatch.setattr(os, "sched_getaffinity", lambda pid: range(64), raising=False)
    assert config.cpu_count() == expected


def test_task_modules_are_imported_outside_the_event_loop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write_files(tmp_path, {"loads_secrets.py": "import asyncio; asyncio.run(asyncio.sleep(0))"})
    monkeypatch.syspath_prepend(tmp_path)
    app = rota.App("memory://", modules=["loads_secrets"])
    app.handler("q")(print)
    app.run(burst=True)
    assert app.stop_reason == "burst"
