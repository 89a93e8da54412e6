"""The memory engine under WebAssembly, where threads are unavailable."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

HERE = Path(__file__).parent
GUIDE = HERE.parents[1] / "docs/guides/queues.md"
README = HERE.parents[1] / "README.md"
PACKAGE = "pyodide@314"
EXPECTED = """\
no threads
transport ada bob None True 2
queue True no
waits True
woken ('awake', True)
nothing None
"""


@pytest.fixture(scope="module")
def pyodide(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Install Pyodide and return the path of its module."""
    assert shutil.which("npm"), "this test runs Pyodide in Node.js: install node and npm"
    directory = tmp_path_factory.mktemp("pyodide")
    subprocess.run(["npm", "install", "--no-audit", "--no-fund", "--prefix", directory, PACKAGE], check=True)
    return directory / "node_modules" / "pyodide" / "pyodide.mjs"


def run_in_pyodide(pyodide: Path, wheel: Path, program: Path) -> str:
    """Run a Python program and return its output."""
    command = ["node", HERE / "pyodide_run.mjs", pyodide, wheel, program]
    done = subprocess.run(command, capture_output=True, text=True, timeout=180, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.long
def test_the_memory_engine_runs_without_threads(pyodide: Path, wheel: Path) -> None:
    assert run_in_pyodide(pyodide, wheel, HERE / "pyodide_program.py") == EXPECTED


@pytest.mark.long
def test_the_core_examples_of_the_readme(pyodide: Path, wheel: Path, tmp_path: Path) -> None:
    section = README.read_text(encoding="utf-8").partition("\n## Core API")[2].partition("\n## ")[0]
    code, output = (re.findall(rf"```{kind}\n(.*?)```", section, re.DOTALL) for kind in ("python", "output"))
    (program := tmp_path / "readme.py").write_text("".join(code), encoding="utf-8")

    assert len(code) == 2
    assert run_in_pyodide(pyodide, wheel, program) == "".join(output)


@pytest.mark.long
def test_the_documented_example(pyodide: Path, wheel: Path) -> None:
    project = pyodide.parents[2]
    (script,) = re.findall(r"```javascript\n(.*?)```", GUIDE.read_text(encoding="utf-8"), re.DOTALL)
    (project / "queue.mjs").write_text(script, encoding="utf-8")
    shutil.copy(wheel, project)

    output = subprocess.check_output(["node", "queue.mjs"], cwd=project, text=True, timeout=180)

    assert output == "hello from WebAssembly\n"
