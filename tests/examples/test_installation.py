"""Each example's install line covers what the example imports."""

from __future__ import annotations

import ast
import re
import shlex
import sys
from collections.abc import Iterable
from functools import cache
from importlib import metadata
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from .programs import EXAMPLES

packages_distributions = cache(metadata.packages_distributions)  # It reads every installed package's file list.


def installed_by(requirements: Iterable[str]) -> set[str]:
    """Return the distributions that pip would install for these requirements, according to the installed versions."""
    pending, seen = list(map(Requirement, requirements)), set()
    for requirement in pending:
        name = canonicalize_name(requirement.name)
        for extra in ("", *requirement.extras):
            if (name, extra) not in seen:
                seen.add((name, extra))
                dependencies = map(Requirement, metadata.requires(name) or [])
                pending += [each for each in dependencies if not each.marker or each.marker.evaluate({"extra": extra})]
    return {name for name, _ in seen}


def imported_by(folder: Path) -> set[str]:
    """Return the top-level modules that an example imports, apart from its own and the standard library's."""
    modules = set()
    for file in folder.rglob("*.py"):
        for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
            if isinstance(node, ast.Import):
                modules |= {alias.name for alias in node.names}
            elif isinstance(node, ast.ImportFrom) and not node.level:
                modules.add(node.module)
    own = {path.stem for path in folder.iterdir()}
    return {module.partition(".")[0] for module in modules} - own - sys.stdlib_module_names


@pytest.mark.parametrize("readme", sorted(EXAMPLES.glob("*/README.md")), ids=lambda readme: readme.parent.name)
def test_the_install_line_covers_the_imports(readme: Path) -> None:
    (line,) = re.findall(r"^pip install (.+)$", readme.read_text(encoding="utf-8"), re.MULTILINE)
    installed = installed_by(shlex.split(line.replace("../..", "rota-queue")))
    # An editable install does not list its modules.
    providers = {**packages_distributions(), "rota": ["rota-queue"]}

    missing = {
        module
        for module in imported_by(readme.parent)
        if installed.isdisjoint(map(canonicalize_name, providers.get(module, [])))
    }

    assert missing == set()
