"""The public API is the one in ``public_api.txt``, and the same for sync and async programs."""

from __future__ import annotations

import ast
import inspect
import runpy
from difflib import ndiff
from pathlib import Path
from typing import Any

import public_api
import pytest

import rota
from rota.client._async import store as store_async
from rota.client._sync import store

ROOT = Path(__file__).resolve().parents[2]
SYNC_MODULES = runpy.run_path(str(ROOT / "tools" / "make_sync.py"))["modules"]()
SETTLING = ["ack", "retry", "fail", "release", "heartbeat"]
# What to do about a difference.
ADVICE = """\
The public API differs from tests/packaging/public_api.txt (- the file, + the code):

{}

If this is intended, write the file anew with `python tests/packaging/public_api.py` and add a line to CHANGELOG.md:
under "Added" for a new name, parameter or option; under "Changed", with what programs have to do, if one is gone or
renamed, has another default, or became required. docs/how-to/upgrading.md says in which versions that may happen."""


def test_the_public_api_is_the_reviewed_one() -> None:
    reviewed = public_api.FILE.read_text(encoding="utf-8").splitlines()
    changes = [line for line in ndiff(reviewed, public_api.text().splitlines()) if line[0] in "-+"]
    assert not changes, ADVICE.format("\n".join(changes))


@pytest.mark.parametrize("name", SETTLING)
def test_a_job_has_the_settling_calls_of_its_queue(name: str) -> None:
    of_queue = parameters(getattr(rota.Queue, name))

    assert parameters(getattr(rota.Job, name)) == [parameter for parameter in of_queue if parameter[0] != "job"]


def test_an_item_has_the_options_of_enqueue() -> None:
    options = {name for name, *_ in parameters(rota.Queue.enqueue)} - {"self", "on_conflict", "tx"}

    assert {name for name, *_ in parameters(rota.JobSpec)} - {"queue"} == options


@pytest.mark.parametrize("name", [name.removeprefix("Async") for name in rota.__all__ if name.startswith("Async")])
def test_sync_and_async_classes_have_the_same_signatures(name: str) -> None:
    assert signatures(getattr(rota, name)) == signatures(getattr(rota, f"Async{name}"))


def test_listeners_have_the_same_signatures() -> None:
    assert signatures(store.Listener) == signatures(store_async.AsyncListener)


@pytest.mark.parametrize(("path", "source"), SYNC_MODULES.items(), ids=lambda value: getattr(value, "name", ""))
def test_sync_modules_are_up_to_date(path: Path, source: str) -> None:
    assert syntax(path.read_text()) == syntax(source), "run tools/make_sync.py"


def syntax(source: str) -> str:
    """Return the syntax tree, with imported names in order, as they are after ``tools/make_sync.py``."""
    tree = ast.parse(source)
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom):
            node.names.sort(key=lambda imported: imported.name)
    return ast.dump(tree)


def signatures(owner: type) -> dict[str, list[tuple[str, Any, Any]]]:
    """Return the parameters of all public methods."""
    methods = inspect.getmembers(owner, inspect.isfunction)
    return {name: parameters(method) for name, method in methods if not name.startswith("_")}


def parameters(function: Any) -> list[tuple[str, Any, Any]]:
    """Return names, kinds and defaults."""
    found = inspect.signature(function).parameters.values()
    return [(parameter.name, parameter.kind, parameter.default) for parameter in found]
