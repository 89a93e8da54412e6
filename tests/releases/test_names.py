"""Whatever the last release's reference names still exists, and can be called in the same ways."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import griffe
import pytest

from .history import ROOT

pytestmark = pytest.mark.long

# A changed default or value is a change of behaviour, which other tests judge.
IGNORED = {griffe.BreakageKind.ATTRIBUTE_CHANGED_VALUE, griffe.BreakageKind.PARAMETER_CHANGED_DEFAULT}
LIST_COMMANDS = """
import click, json
from rota.cli.main import cli
print(json.dumps(click.Context(cli).to_info_dict()["command"], default=str))
"""


class WithoutKeywordCatchAlls(griffe.Extension):
    """griffe excuses a removed parameter if `**options` would receive it, but Rota refuses unknown options."""

    def on_function(self, *, func: griffe.Function, **kwargs: Any) -> None:
        kept = [each for each in func.parameters if each.kind is not griffe.ParameterKind.var_keyword]
        func.parameters = griffe.Parameters(*kept)


def documented_api(root: Path, release: Path) -> griffe.Module:
    """Return a module with each name that a release exports or has in its reference, as found in `root`."""
    extensions = griffe.load_extensions("unpack_typeddict", WithoutKeywordCatchAlls)
    package = griffe.load("rota", search_paths=[root / "src"], extensions=extensions, allow_inspection=False)
    pages = "".join(page.read_text(encoding="utf-8") for page in (release / "docs/reference").glob("*.md"))
    snapshot = (release / "tests/packaging/public_api.txt").read_text(encoding="utf-8")
    module = griffe.Module("api")
    for path in {*re.findall(r"(?m)^::: rota\.(\S+)", pages), *re.findall(r"(?m)(?:\A|\n\n)rota\.([\w.]+)", snapshot)}:
        try:
            member = package[path]
        except KeyError:
            continue
        module.set_member(path.replace(".", "_"), alias := griffe.Alias(path, member, parent=module))
        alias.public = True
    return module


def python_breakages(release: Path, root: Path) -> list[str]:
    old = documented_api(release, release)
    documented = {alias.name.rpartition(".")[2] for alias in old.members.values()}
    breakages = griffe.find_breaking_changes(old, documented_api(root, release))
    return sorted(
        f"{each.obj.path}: {each.kind.value} {each.old_value}" for each in breakages if is_break(each, documented)
    )


def is_break(breakage: griffe.Breakage, documented: set[str]) -> bool:
    if breakage.kind is griffe.BreakageKind.CLASS_REMOVED_BASE:  # griffe looks at the direct bases only.
        ancestors = {str(base) for each in (breakage.obj, *breakage.obj.mro()) for base in each.bases}
        lost = [base for base in breakage.old_value if str(base) not in ancestors]
        return any(base.canonical_name in documented or not base.canonical_path.startswith("rota.") for base in lost)
    if breakage.obj.name == "__new__" and breakage.kind is griffe.BreakageKind.OBJECT_REMOVED:
        return False  # Every class inherits one.
    if breakage.obj.path.endswith(".Testing.__init__"):
        return False  # It takes an app's internals, so only `App.testing` can call it.
    if breakage.obj.name in ("__exit__", "__aexit__"):  # Only Python calls these, with three positional arguments.
        return breakage.kind is griffe.BreakageKind.OBJECT_REMOVED
    return breakage.kind not in IGNORED and breakage.obj.name != "__getattr__"  # Rota's only reword an error.


def command_lines(root: Path) -> set[str]:
    """Return every command with each of its options and their choices."""

    def walk(path: str, command: dict[str, Any]) -> set[str]:
        lines = {path}
        for parameter in command["params"]:
            if not parameter.get("hidden"):
                for name in (*parameter["opts"], *parameter["secondary_opts"]):
                    lines |= {
                        f"{path} {name} {choice}".strip() for choice in ("", *parameter["type"].get("choices", ()))
                    }
        return lines.union(*(walk(f"{path} {name}", each) for name, each in command.get("commands", {}).items()))

    environment = os.environ | {"PYTHONPATH": str(root / "src")}
    return walk("rota", json.loads(subprocess.check_output([sys.executable, "-c", LIST_COMMANDS], env=environment)))


def test_python_names_remain(last_release: Path) -> None:
    assert python_breakages(last_release, ROOT) == []


def test_commands_and_options_remain(last_release: Path) -> None:
    before = command_lines(last_release)

    assert {"rota migrate --sql", "rota schedules pause --reason"} <= before
    assert before - command_lines(ROOT) == set()


def test_removals_are_noticed(last_release: Path, tmp_path: Path) -> None:
    """They share a comparison, because loading the two packages takes seconds."""
    removals = {
        "rng": ("client/connect.py", "    rng: Random | None = None,\n", ""),
        "run_now": ("client/_sync/queue.py", "def run_now(", "def start_now("),
        "job_locked": ("errors.py", "self.job_locked =", "self.locked ="),
        "StepFailed": ("tasks/workflows/definitions.py", "class StepFailed(Fail)", "class StepFailed(Exception)"),
    }
    package = shutil.copytree(last_release / "src", tmp_path / "src") / "rota"
    for file, old, new in removals.values():
        (package / file).write_text((package / file).read_text(encoding="utf-8").replace(old, new), encoding="utf-8")

    breakages = "\n".join(python_breakages(last_release, tmp_path))

    assert [name for name in removals if not re.search(rf"\b{name}\b", breakages)] == [], breakages
