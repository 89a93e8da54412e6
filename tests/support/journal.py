"""A pytest plugin that records each test's progress at once, so that CI can name the culprits even if pytest dies."""

from __future__ import annotations

import os

import pytest


class Journal:
    """Appends lines of `started`, `failed` or `finished`, a tab and a test ID. `.ci/steps.sh` reads them."""

    def __init__(self, path: str) -> None:
        self._path = path

    @classmethod
    def register(cls, config: pytest.Config) -> None:
        """Write to the file in `ROTA_TEST_JOURNAL`, if that is set. Subprocesses do not inherit it."""
        if path := os.environ.pop("ROTA_TEST_JOURNAL", None):
            config.pluginmanager.register(cls(path))

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self._write("started", nodeid)

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.failed:
            self._write("failed", report.nodeid)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self.pytest_runtest_logreport(report)

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        self._write("finished", nodeid)

    def _write(self, event: str, test: str) -> None:
        with open(self._path, "a", encoding="utf-8") as file:
            file.write(f"{event}\t{test}\n")
