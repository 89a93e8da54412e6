"""Processes of the last release and of this one, on one store."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import rota
from support.wait import until

from .history import ROOT, VERSION

OLD, NEW = VERSION, rota.__version__


class Fleet:
    """Processes of either version that run in one folder, which has `shop.py`."""

    def __init__(self, folder: Path, url: str, last_release: Path) -> None:
        self.folder, self.url = folder, url
        self.roots = {OLD: last_release, NEW: ROOT}
        self.processes: list[subprocess.Popen[bytes]] = []
        shutil.copy(Path(__file__).with_name("shop.py"), folder)
        (folder / "events.log").touch()

    def start(self, version: str, *arguments: str) -> subprocess.Popen[bytes]:
        environment = os.environ | {"ROTA_URL": self.url, "PYTHONPATH": str(self.roots[version] / "src")}
        self.processes.append(subprocess.Popen([sys.executable, *arguments], cwd=self.folder, env=environment))
        return self.processes[-1]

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
