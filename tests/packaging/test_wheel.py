"""The contents and metadata of the sdist and the wheel."""

from __future__ import annotations

import re
import sys
import tarfile
from email.message import Message
from email.parser import Parser
from pathlib import Path
from zipfile import ZipFile

import pytest
from commands import ROOT, run
from packaging.requirements import Requirement

SOURCE = ROOT / "src"
pytestmark = pytest.mark.long
SHOP = """
import rota

app = rota.App("sqlite:///shop.db")


@app.task
def pay(order: int) -> int:
    return order + 1


result = pay.enqueue(42)
app.drain()
print(result.get(wait=0), rota.__file__)
"""


@pytest.fixture(scope="module")
def metadata(wheel: Path) -> Message:
    """The wheel's core metadata."""
    with ZipFile(wheel) as archive:
        (path,) = (name for name in archive.namelist() if name.endswith(".dist-info/METADATA"))
        return Parser().parsestr(archive.read(path).decode())


def test_distributions_pass_twine_and_check_wheel_contents(distributions: Path, wheel: Path) -> None:
    run(sys.executable, "-m", "twine", "check", "--strict", *distributions.iterdir())
    run(sys.executable, "-m", "check_wheel_contents", wheel)


def test_wheel_works_in_a_fresh_virtualenv(wheel: Path, tmp_path: Path) -> None:
    environment = tmp_path / "environment"
    run(sys.executable, "-m", "venv", "--without-pip", environment)
    run(sys.executable, "-m", "pip", "--python", environment / "bin" / "python", "install", "--quiet", wheel)
    (tmp_path / "shop.py").write_text(SHOP)

    result, path = run(environment / "bin" / "python", "shop.py", cwd=tmp_path).split()
    shown = run(environment / "bin" / "rota", "show", "1", "--url", "sqlite:///shop.db", cwd=tmp_path)

    assert result == "43"
    assert Path(path).is_relative_to(environment)
    assert "done" in shown


def test_sdist_contents(distributions: Path) -> None:
    (path,) = distributions.glob("*.tar.gz")
    with tarfile.open(path) as archive:
        names = {name.split("/", 1)[1] for name in archive.getnames()}
    folders = {name.split("/")[0] for name in names if "/" in name}
    assert folders == {"src", "tests", "tools", "docs", "examples", "deploy", "bench"}
    readme = (ROOT / "README.md").read_text(encoding="utf-8")
    linked = set(re.findall(r'(?:\]\(|src="|srcset=")(?!https?:)([^)"#]+)', readme))
    assert "ARCHITECTURE.md" in linked
    assert linked - names == set()
    assert [name for name in names if re.search(r"_cache/|__pycache__|\.(pyc|db|log)$", name)] == []


def test_long_description_has_no_relative_links(metadata: Message) -> None:
    page = metadata.get_payload()
    assert "pip install" in page
    assert re.findall(r"\]\((?!https?:)[^)]*\)|(?:src|href|srcset)=\"(?!https?:)[^\"]*\"", page) == []


def test_wheel_contains_only_the_package(wheel: Path) -> None:
    assert wheel.name.startswith("rota_queue-")
    assert wheel.name.endswith("-py3-none-any.whl")
    with ZipFile(wheel) as archive:
        names = set(archive.namelist())
    top_level = {name.split("/")[0] for name in names}
    assert {top for top in top_level if not top.endswith(".dist-info")} == {"rota"}
    expected = {
        str(path.relative_to(SOURCE))
        for path in (SOURCE / "rota").rglob("*")
        if path.is_file() and path.suffix != ".pyc"
    }
    assert {name for name in names if name.startswith("rota/")} == expected
    assert {"rota/py.typed", "rota/web/static/htmx.min.js"} <= names
    assert [name for name in names if re.search(r"(^|/)(tests?|conftest)(/|\.|_)", name)] == []


def test_metadata(wheel: Path, metadata: Message) -> None:
    with ZipFile(wheel) as archive:
        path = next(name.split("/")[0] for name in archive.namelist() if ".dist-info/" in name)
        entry_points = archive.read(f"{path}/entry_points.txt").decode()
        assert f"{path}/licenses/LICENSE" in archive.namelist()
    assert metadata["Requires-Python"] == ">=3.15"
    required = metadata.get_all("Requires-Dist", [])
    assert all("extra ==" in line for line in required if line.startswith(("psycopg", "redis", "starlette", "django")))
    assert re.search(r"\[console_scripts\]\s+rota = rota\.cli:main", entry_points)
    assert re.search(r"\[pytest11\]\s+rota = rota\.testing\.plugin", entry_points)


@pytest.mark.parametrize(
    "excluded",
    [
        *("cronsim 2.8", "starlette 1.5.0"),
        *("asgiref 4", "cronsim 3", "django 7", "django-tasks 1", "psycopg 4", "psycopg-pool 4", "pydantic 3"),
        "redis 9",
    ],
)
def test_faulty_and_unknown_major_versions_are_excluded(metadata: Message, excluded: str) -> None:
    name, version = excluded.split()
    requirements = map(Requirement, metadata.get_all("Requires-Dist"))
    assert {version in each.specifier for each in requirements if each.name == name} == {False}


def test_advice_names_this_distribution_and_its_extras(metadata: Message) -> None:
    """The name `rota` belongs to another project on the package index."""
    source = "".join(path.read_text(encoding="utf-8") for path in SOURCE.rglob("*.py"))
    advice = re.findall(r"pip install '(.+?)\[(\w+)\]'", source)

    assert {name for name, _ in advice} == {metadata["Name"]} == {"rota-queue"}
    assert {extra for _, extra in advice} <= set(metadata.get_all("Provides-Extra"))
    assert [line for line in metadata.get_all("Requires-Dist") if re.match(r"rota(?!-queue)\b", line)] == []


def test_every_extra_is_documented(metadata: Message) -> None:
    page = (ROOT / "docs/getting-started/quickstart.md").read_text(encoding="utf-8")
    assert [extra for extra in metadata.get_all("Provides-Extra") if f"`{extra}`" not in page] == []
