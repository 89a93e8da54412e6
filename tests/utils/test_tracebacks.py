"""Error fingerprints."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from typing import get_args

import pytest

from rota.model.rows import Reason
from rota.utils import tracebacks
from rota.worker.errors import format_error

HERE = f"{Path(__file__).parent.name}/{Path(__file__).name}"


def in_library() -> None:
    json.loads("{")


def with_context() -> None:
    try:
        in_library()
    except ValueError as error:
        raise RuntimeError("Traceback (most recent call last):\nfake: 5") from error


def in_task_group() -> None:
    async def main() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(part())

    async def part() -> None:
        raise KeyError("vat_id")

    asyncio.run(main())


def in_comprehension() -> None:
    # A generator expression has a frame of its own, unlike a list comprehension.
    sum(int(text) for text in ["1", "x"])


def endless(n: int = 0) -> None:
    other_endless(n)


def other_endless(n: int) -> None:
    endless(n)


@pytest.mark.parametrize(
    ("function", "error", "location"),
    [
        (in_library, "JSONDecodeError", "in_library"),
        (with_context, "RuntimeError", "with_context"),
        (in_task_group, "KeyError", "part"),
        (in_comprehension, "ValueError", "in_comprehension"),
        (endless, "RecursionError", "endless"),
    ],
)
def test_cause_is_the_innermost_application_frame(function: Callable[[], None], error: str, location: str) -> None:
    """The recursion case covers truncated tracebacks."""
    with pytest.raises(BaseException) as caught:
        function()

    error_type, where = tracebacks.parse_cause(tracebacks.error_cause(format_error(caught.value)))

    assert error_type == error
    assert where is not None
    assert where.startswith((f"{location}, {HERE}:", f"other_{location}, {HERE}:"))


@pytest.mark.parametrize(
    ("files", "location"),
    [
        (["/srv/app/shop/mails.py"], "shop/mails.py"),
        (["/srv/releases/2030-01-31/mails.py"], "mails.py"),
        (["C:\\\\app\\\\shop\\\\mails.py", "C:\\\\Python\\\\Lib\\\\smtplib.py"], "shop/mails.py"),
        (["/app/shop/mails.py", "/venv/lib/python3.13/site-packages/httpx/client.py"], "shop/mails.py"),
        # The application itself is installed as a package.
        (["/lib/python3.13/site-packages/shop/a.py", "/lib/python3.13/site-packages/httpx/b.py"], "shop/a.py"),
        (["/lib/python3.13/site-packages/shop/a.py", "/lib/python3.13/site-packages/shop/b.py"], "shop/b.py"),
        (["<string>", "<frozen importlib._bootstrap>"], "<string>"),
    ],
)
def test_cause_ignores_libraries_and_release_directories(files: list[str], location: str) -> None:
    frames = "".join(f'  File "{file}", line 7, in run\n    x = 5\n' for file in files)
    text = f"Traceback (most recent call last):\n{frames}shop.errors.Broken: 5"

    assert tracebacks.error_cause(text.replace("\\\\", "\\")) == f"Broken (run, {location}:7)"


def test_death_reason_is_its_own_cause() -> None:
    """PostgreSQL relies on this when a job dies without an error."""
    assert [tracebacks.error_cause(reason) for reason in get_args(Reason)] == [*get_args(Reason)]


@pytest.mark.parametrize(
    "text",
    [
        "'" * 65_536,
        "a." * 32_768,
        "Traceback (most recent call last):\n" + "a" * 65_000 + "(",
        'Traceback (most recent call last):\n  File "' + "/lib/python3" * 5_000 + '", line 1, in x\nX: y',
        "Traceback (most recent call last):\n" * 1_800,
        "Traceback (most recent call last):\n" + '  File "a", line 99999999999999999999, in b\n' * 1_400,
    ],
    ids=range(6),
)
def test_hostile_text_has_a_short_printable_cause(text: str) -> None:
    cause = tracebacks.error_cause(text)

    assert 0 < len(cause) <= 300
    assert cause.isprintable()
    assert tracebacks.parse_cause(cause)[0]
