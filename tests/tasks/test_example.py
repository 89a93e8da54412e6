"""The task API example, on every engine and for both type checkers."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tasks import example

HERE = Path(__file__).parent
PROGRAMS = Path(sys.executable).parent
CHECKERS = [[PROGRAMS / "mypy", "--strict", "--config-file="], [PROGRAMS / "pyright", "--pythonpath", sys.executable]]
TESTS = [function for name, function in vars(example).items() if name.startswith("test_")]


@pytest.mark.parametrize("function", TESTS, ids=lambda function: function.__name__)
def test_the_example(function: Any, url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(example.app, "testing", partial(example.app.testing, url))
    function()


def test_a_request_waits_for_its_result(url: str) -> None:
    async def request() -> example.Report:
        page = asyncio.create_task(example.report_page("ada"))
        while not jobs.enqueued():  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        assert await example.app.adrain() == 1
        return await page

    with example.app.testing(url) as jobs:
        assert asyncio.run(request()).customer == "ada"


@pytest.mark.long
@pytest.mark.parametrize("command", CHECKERS, ids=lambda command: command[0].name)
def test_type_checkers_accept_the_example_and_find_all_mistakes(command: list[Any]) -> None:
    files = ["tasks/example.py", "tasks/mistakes.py", "tasks/workflows/typed.py", "client/typed_transports.py"]
    files += ["client/typed_payloads.py"]
    done = subprocess.run([*command, *files], cwd=HERE.parent, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
