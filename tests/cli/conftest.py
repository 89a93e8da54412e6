"""Fixtures that run the CLI."""

from __future__ import annotations

import importlib
import logging
import os
import shutil
import sys
from collections.abc import Callable, Iterator
from contextlib import chdir
from pathlib import Path
from unittest import mock

import pytest

import rota
from rota.cli import main
from support.cli import Cli, Result, Shell, Terminal


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.long)])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    if request.param == "postgresql":
        return str(request.getfixturevalue("postgres_url"))
    if request.param == "valkey":
        return str(request.getfixturevalue("valkey_url"))
    return f"sqlite:///{shutil.copy(request.getfixturevalue('new_sqlite_store'), tmp_path / 'rota.db')}"


@pytest.fixture
def store(url: str) -> Iterator[rota.Store]:
    with rota.open(url) as opened:
        yield opened


@pytest.fixture
def cli(url: str, store: rota.Store, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    monkeypatch.delenv("ROTA_URL", raising=False)
    return Cli(url, capsys, monkeypatch)


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path)
    yield shell
    shell.close()


@pytest.fixture
def run_here(shell: Shell, capsys: pytest.CaptureFixture[str]) -> Callable[..., Result]:
    """Like `shell.run`, but without the cost of a process. Each call imports the directory's modules afresh."""

    def run(*args: str) -> Result:
        capsys.readouterr()
        importlib.invalidate_caches()
        with chdir(shell.directory), mock.patch.dict(os.environ, shell.env, clear=True):
            code = main(list(args))
        local = {path.stem for path in shell.directory.iterdir() if path.is_dir() or path.suffix == ".py"}
        for name in [name for name in sys.modules if name.partition(".")[0] in local]:
            del sys.modules[name]
        return Result(code, *capsys.readouterr())

    return run


@pytest.fixture
def terminal(shell: Shell) -> Iterator[Callable[..., Terminal]]:
    opened: list[Terminal] = []

    def start(*args: str, **size: int) -> Terminal:
        opened.append(Terminal(shell, *args, **size))
        return opened[-1]

    yield start
    for terminal in opened:
        terminal.close()


@pytest.fixture(autouse=True)
def restore_process_state(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Undo what commands change when they run in this process."""
    monkeypatch.setattr(sys, "path", list(sys.path))
    logger = logging.getLogger("rota")
    level = logger.level
    yield
    logger.setLevel(level)
