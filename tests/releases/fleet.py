"""Processes of earlier releases and of this one, on one store."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import rota
from support.wait import WAIT_TIMEOUT, until
from support.workers import is_empty

from .history import ROOT, VERSION

OLD, NEW = VERSION, rota.__version__
WORKER = ("-m", "rota", "worker", "shop", "--quiet")


class Fleet:
    """Processes of any version that run in one folder, which has `shop.py`."""

    def __init__(self, folder: Path, url: str, check_out: Callable[[str], Path]) -> None:
        self.folder, self.url = folder, url
        self._check_out = check_out
        self.processes: list[subprocess.Popen[bytes]] = []
        self.piped: list[subprocess.Popen[bytes]] = []
        """Whoever starts one of these waits for it, and may expect it to fail."""
        shutil.copy(Path(__file__).with_name("shop.py"), folder)
        (folder / "events.log").touch()

    def start(self, version: str, *arguments: str, **pipes: int) -> subprocess.Popen[bytes]:
        root = ROOT if version == NEW else self._check_out(version)
        environment = os.environ | {"ROTA_URL": self.url, "PYTHONPATH": str(root / "src")}
        process = subprocess.Popen([sys.executable, *arguments], cwd=self.folder, env=environment, **pipes)
        (self.piped if pipes else self.processes).append(process)
        return process

    def run(self, version: str, *arguments: str) -> None:
        assert self.start(version, *arguments).wait(WAIT_TIMEOUT) == 0

    def stop_producers(self, *producers: subprocess.Popen[bytes]) -> None:
        (self.folder / "stop").touch()
        assert {producer.wait(WAIT_TIMEOUT) for producer in producers} == {0}

    def wait_for_report(self, version: str) -> str:
        """Return the ID of the only worker, as its own release reads it."""
        script = "import rota; print(*(worker.id for worker in rota.open().workers()))"

        def read() -> bytes:
            return (
                self.start(version, "-c", script, stdout=subprocess.PIPE).communicate(timeout=WAIT_TIMEOUT)[0].strip()
            )

        return until(read).decode()

    def events(self) -> list[list[str]]:
        """Return the worker's version, the tenant and the event of each line."""
        return [line.split() for line in (self.folder / "events.log").read_text().split("\n")[:-1]]

    def wait_for_work(self, version: str, tenant: str) -> None:
        """Wait until a version's workers have done some more of a tenant's jobs, including a workflow."""
        start = len(self.events())

        def has_worked() -> bool:
            assert not any(process.poll() for process in self.processes), "a process has failed"
            events = [event for *source, event in self.events()[start:] if source == [version, tenant]]
            return len(events) >= 10 and any(event.endswith("b") for event in events)

        until(has_worked)

    def check_ledger(self, *tenants: str) -> None:
        """Once the producers have stopped, check that each of their jobs runs exactly once, in order."""
        with rota.open(self.url) as store:
            until(lambda: is_empty(store.queue("ledger")))
            assert store.queue("ledger").stats().dead == 0
        for tenant in tenants:
            count = int((self.folder / f"{tenant}.count").read_text())
            expected = [f"{number}{part}" for number in range(count) for part in ("a" if number % 5 else "ab")]
            assert [event for _, owner, event in self.events() if owner == tenant] == expected
