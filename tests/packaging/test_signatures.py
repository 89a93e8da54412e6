"""The public API matches `public_api.txt`, and is the same for sync and async code."""

from __future__ import annotations

import inspect
import subprocess
import sys
from difflib import ndiff
from pathlib import Path
from typing import Any

import public_api
import pytest

import rota

ROOT = Path(__file__).resolve().parents[2]
LEASE_METHODS = ["ack", "retry", "fail", "release", "heartbeat"]
ADVICE = """\
The public API differs from tests/packaging/public_api.txt (- the file, + the code):

{}

If this is intended, regenerate the file with `python tests/packaging/public_api.py` and add a line to CHANGELOG.md:
under "Added" for a new name, parameter or option, or under "Changed", with upgrade instructions, for a breaking change.
See docs/operations/upgrading.md for the compatibility policy."""


def test_public_api_matches_the_snapshot() -> None:
    reviewed = public_api.SNAPSHOT.read_text(encoding="utf-8").splitlines()
    changes = [line for line in ndiff(reviewed, public_api.render().splitlines()) if line[0] in "-+"]
    assert not changes, ADVICE.format("\n".join(changes))


@pytest.mark.parametrize("name", LEASE_METHODS)
def test_job_and_queue_have_the_same_lease_methods(name: str) -> None:
    expected = parameters(getattr(rota.Queue, name))

    assert parameters(getattr(rota.Job, name)) == [parameter for parameter in expected if parameter[0] != "job"]


def test_job_spec_has_the_options_of_enqueue() -> None:
    options = {name for name, *_ in parameters(rota.Queue.enqueue)} - {"self", "on_conflict", "tx"}

    assert {name for name, *_ in parameters(rota.JobSpec)} - {"queue"} == options


@pytest.mark.parametrize("name", [name.removeprefix("Async") for name in rota.__all__ if name.startswith("Async")])
def test_sync_and_async_classes_have_the_same_signatures(name: str) -> None:
    assert signatures(getattr(rota, name)) == signatures(getattr(rota, f"Async{name}"))


def test_generated_modules_are_up_to_date() -> None:
    subprocess.run([sys.executable, ROOT / "tools" / "make_sync.py", "--check"], check=True)


def signatures(owner: type) -> dict[str, list[tuple[str, Any, Any]]]:
    """Return the parameters of all public methods."""
    methods = inspect.getmembers(owner, inspect.isfunction)
    return {name: parameters(method) for name, method in methods if not name.startswith("_")}


def parameters(function: Any) -> list[tuple[str, Any, Any]]:
    """Return names, kinds and defaults."""
    values = inspect.signature(function).parameters.values()
    return [(parameter.name, parameter.kind, parameter.default) for parameter in values]
