"""A process that has lost its store's URL says so. Contract: C6."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import chdir
from pathlib import Path

import pytest

import rota
from rota.cli import main


@pytest.fixture(autouse=True)
def no_url(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("ROTA_URL", raising=False)
    monkeypatch.delenv("ROTA_APP", raising=False)
    monkeypatch.chdir(tmp_path)


def use(app: rota.App) -> None:
    app.store.queues()
    app.close()


def use_async() -> None:
    async def run() -> None:
        async with rota.aopen():
            pass

    asyncio.run(run())


def use_after_chdir() -> None:
    app = rota.App()
    with chdir("/"):
        use(app)


WAYS: dict[str, Callable[[], object]] = {
    "open": lambda: rota.open().close(),
    "aopen": use_async,
    "app": lambda: use(rota.App()),
    "bind": lambda: use(rota.App("memory://").bind(None)),
    "chdir": use_after_chdir,
    "command": lambda: main(["enqueue", "q", "1"]),
}


@pytest.mark.parametrize("way", WAYS)
def test_fallback_is_reported_once(way: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    WAYS[way]()
    WAYS[way]()

    (record,) = caplog.records
    assert record.levelname == "WARNING"
    assert f"ROTA_URL is not set, so Rota is using the local file {tmp_path / 'rota.db'}." in record.getMessage()


@pytest.mark.parametrize(("exists", "is_terminal"), [(False, True), (True, False), (True, True)])
def test_only_an_existing_file_at_a_terminal_is_expected(
    exists: bool, is_terminal: bool, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    if exists:
        rota.open("sqlite:///rota.db").close()
    monkeypatch.setattr(os, "isatty", lambda descriptor: is_terminal and descriptor == 2)
    rota.open().close()

    assert bool(caplog.records) != (exists and is_terminal)


@pytest.mark.long
@pytest.mark.parametrize("arguments", [["enqueue", "q", "1", "--app"], ["worker", "fallback_shop", "--burst", "--app"]])
def test_an_apps_fallback_is_reported_by_commands(arguments: list[str], tmp_path: Path) -> None:
    (tmp_path / "fallback_shop.py").write_text("import rota; app = rota.App(); app.handler('q')(print)")
    command = [sys.executable, "-m", "rota", *arguments, "fallback_shop"]

    assert subprocess.run(command, capture_output=True, text=True, check=True).stderr.count("ROTA_URL is not set") == 1


def test_naming_the_file_is_quiet(monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture) -> None:
    use(rota.App("sqlite:///rota.db"))
    monkeypatch.setenv("ROTA_URL", "sqlite:///rota.db")
    for way in WAYS.values():
        way()

    assert not caplog.records


def test_empty_url_is_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    for call in (rota.open, rota.aopen, rota.App, rota.App().bind, lambda url: rota.App().testing(url).__enter__()):
        with pytest.raises(ValueError, match="the URL is empty"):
            call("")
    monkeypatch.setenv("ROTA_URL", "")
    for way in WAYS.keys() - {"command"}:
        with pytest.raises(ValueError, match="the URL is empty"):
            WAYS[way]()

    assert WAYS["command"]() == 2
    assert not list(tmp_path.iterdir())


def test_empty_variable_does_not_concern_an_app_with_another_store(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROTA_URL", "")
    use(rota.App("memory://"))
    use(rota.App().bind("memory://"))
    with rota.App().testing() as jobs:
        assert jobs.records() == []


def test_a_test_cannot_fall_back_to_the_real_store(tmp_path: Path) -> None:
    with pytest.raises(TypeError, match="needs the URL of a test store, got None"), rota.App().testing(None):
        pass

    assert not list(tmp_path.iterdir())
