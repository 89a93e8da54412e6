"""Runs the application in `shop.py` in real processes: `celery worker`, and a client that sends tasks."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest

from support.machine import die_with_parent
from support.valkey import Server
from support.wait import WAIT_TIMEOUT, until

# `valkey_url` uses the lower numbers.
BACKEND_DATABASE = 1000


class ClientError(Exception):
    """The text of an exception in the client's process."""


class Shop:
    """One deployment of the application."""

    def __init__(self, folder: Path, settings: dict[str, Any], **environment: str) -> None:
        self.folder = folder
        (folder / "events").touch()
        self._settings = settings
        self._environment = os.environ | environment | {"SHOP_FOLDER": str(folder), "C_FORCE_ROOT": "1"}
        self._processes: list[subprocess.Popen[str]] = []
        self._client: subprocess.Popen[str] | None = None

    @property
    def log(self) -> str:
        return (self.folder / "log").read_text()

    def call(self, name: str, *arguments: Any, **options: Any) -> Any:
        """Call a function of `client.py`."""
        self.request(name, *arguments, **options)
        return self.reply()

    def request(self, name: str, *arguments: Any, **options: Any) -> None:
        self._client = self._client or self._start(["contrib.celery.client"], {}, stdout=subprocess.PIPE)
        print(json.dumps([name, arguments, options]), file=self._client.stdin, flush=True)

    def reply(self) -> Any:
        assert self._client is not None
        assert self._client.stdout is not None
        line = self._client.stdout.readline()
        assert line, self.log
        if "error" in (reply := json.loads(line)):
            raise ClientError(reply["error"])
        return reply["result"]

    def celery(self, *arguments: str, **settings: Any) -> subprocess.Popen[str]:
        """Start a `celery` command."""
        return self._start(["celery", "-A", "contrib.celery.shop", *arguments], settings, SHOP_ROUTES="1")

    def worker(self, *arguments: str, node: str = "first", **settings: Any) -> subprocess.Popen[str]:
        """Start a worker, and wait until it is ready or has exited."""
        process = self.celery("worker", "-n", f"{node}@shop", "-l", "INFO", *arguments, **settings)
        until(lambda: process.pid in self.recorded("ready") or process.poll() is not None)
        return process

    def recorded(self, event: str) -> list[Any]:
        lines = (self.folder / "events").read_text().split("\n")[:-1]  # The last may be half written.
        return [json.loads(line)[1] for line in lines if line.startswith(f'["{event}"')]

    def wait_for(self, event: str, *keys: str) -> None:
        until(lambda: set(keys) <= set(self.recorded(event)))

    def open_gate(self, name: str) -> None:
        (self.folder / name).touch()

    def close(self) -> None:
        for process in self._processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate(timeout=WAIT_TIMEOUT)
        if (self.folder / "log").exists():
            print(self.log[-6_000:])

    def _start(self, command: list[str], settings: dict[str, Any], stdout: Any = None, **variables: str) -> Any:
        with open(self.folder / "log", "a") as log:
            process = subprocess.Popen(
                [sys.executable, "-m", *command],
                cwd=Path(__file__).parents[2],
                env=self._environment | variables | {"SHOP_SETTINGS": json.dumps(self._settings | settings)},
                stdin=subprocess.PIPE,
                stdout=stdout or log,
                stderr=log,
                text=True,
                start_new_session=True,
                preexec_fn=die_with_parent,
            )
        self._processes.append(process)
        return process


Deploy = Callable[..., Shop]


def on(*brokers: str) -> pytest.MarkDecorator:
    """Select the values of the `url` fixture. What does not depend on the engine runs on only one."""
    return pytest.mark.parametrize("url", brokers, indirect=True)


def redis_url(url: str) -> str:
    """Return a Valkey store's URL as Celery's own Redis support writes it."""
    return f"redis://{urlsplit(url).netloc}{urlsplit(url).path}"


@pytest.fixture(params=["sqlite", "postgresql", "valkey"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> str:
    """The URL of an empty store. `"redis"` selects a Valkey database for Celery's own transport."""
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path / 'broker.db'}"
    url = str(request.getfixturevalue("postgres_url" if request.param == "postgresql" else "valkey_url"))
    return redis_url(url) if request.param == "redis" else url


@pytest.fixture
def deploy(url: str, valkey_server: Server, tmp_path: Path) -> Iterator[Deploy]:
    """A function that deploys the application with some settings, by default with `url` as its broker."""

    def deploy(broker: str = url, environment: dict[str, str] | None = None, **settings: Any) -> Shop:
        defaults = {
            "broker_url": broker if broker.startswith("redis:") else f"rota+{broker}",
            "result_backend": redis_url(valkey_server.url(BACKEND_DATABASE)),
            "worker_concurrency": 2,
        }
        return stack.enter_context(closing(Shop(tmp_path, defaults | settings, **environment or {})))

    with ExitStack() as stack:
        yield deploy
    valkey_server.execute("FLUSHDB", database=BACKEND_DATABASE)
