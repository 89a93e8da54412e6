"""A pytest plugin that records each test's progress at once, so that CI can name the culprits even if pytest dies."""

from __future__ import annotations

import os

import pytest

_ERROR_LENGTH = 400


class Journal:
    """Appends tab-separated lines for `.ci/steps.sh`: `started`, `failed` or `finished`, a test ID, and any error."""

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
            crash = getattr(report.longrepr, "reprcrash", None)
            error = " ".join((crash.message if crash else report.longreprtext).split())
            self._write("failed", report.nodeid, error[:_ERROR_LENGTH])

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self.pytest_runtest_logreport(report)

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        self._write("finished", nodeid)

    def _write(self, *fields: str) -> None:
        with open(self._path, "a", encoding="utf-8") as file:
            file.write("\t".join(fields) + "\n")
