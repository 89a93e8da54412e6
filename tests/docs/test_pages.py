"""The documentation's examples run, its links resolve, and its reference is complete."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import warnings
from operator import attrgetter
from pathlib import Path

import pytest
from runner import WARNING_PREFIX, read_blocks

import rota
from conformance import suite
from rota.engines import memory
from rota.model import rules
from support import deprecations
from support.scripts import shell_environment

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.md")])
EXECUTED = {"python", "console"}
# The SQL and JavaScript examples have their own tests: test_roles.py and test_pyodide.py.
NOT_EXECUTED = {"output", "sh", "text", "sql", "javascript", "toml", "json", "ini", "mermaid"}

# A page that contains one of these strings gets that variable, set to the URL of an empty server.
SERVERS = {
    "POSTGRES_URL": "empty_postgres_url",
    "REDIS_URL": "redis_url",
    "ROTA_URL=redis://": "redis_url",
    'ROTA_URL="$REDIS_URL"': "redis_url",
}

_LINK = re.compile(r"(?<!!)\[[^\]]+\]\((?P<target>[^)\s]+)\)")


def path_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


def has_examples(page: Path) -> bool:
    return any(block.kind in EXECUTED for block in read_blocks(page.read_text(encoding="utf-8")))


def marks_of(page: Path) -> list[pytest.MarkDecorator]:
    """Examples start many processes, so only the README's run by default."""
    return [] if path_of(page) == "README.md" else [pytest.mark.long]


@pytest.mark.parametrize(
    "page", [pytest.param(page, marks=marks_of(page)) for page in PAGES if has_examples(page)], ids=path_of
)
def test_examples(page: Path, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    # Unbuffered output interleaves as it would on a terminal.
    environment = shell_environment() | {"COLUMNS": "100", "PYTHONUNBUFFERED": "1"}
    if page.name == "CONTRIBUTING.md":
        environment["PYTHONPATH"] = os.pathsep.join([str(ROOT / "src"), str(ROOT / "tests")])
    for text, fixture in SERVERS.items():
        if text in page.read_text(encoding="utf-8"):
            environment[text.partition("=")[0]] = request.getfixturevalue(fixture)

    process = subprocess.run(
        [sys.executable, *deprecations.python_options(request.config), Path(__file__).with_name("runner.py"), page],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )

    assert process.returncode == 0, process.stderr + process.stdout
    assert re.fullmatch(r"[1-9]\d* examples\n", process.stdout)
    for line in process.stderr.splitlines():
        assert line.startswith(WARNING_PREFIX), process.stderr
        # Any other kind of warning would have been raised. Repeat this one for pytest's summary.
        warnings.warn(line.removeprefix(WARNING_PREFIX), DeprecationWarning, stacklevel=1)


def test_code_blocks_have_a_known_language() -> None:
    """A misspelled language would silently exclude an example."""
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        blocks = read_blocks(text)

        assert {block.kind for block in blocks} <= EXECUTED | NOT_EXECUTED, page
        assert len(re.findall(r"^\s*```", text, re.MULTILINE)) == 2 * len(blocks), f"{page}: a fence is not closed"


def test_links_resolve() -> None:
    broken = [
        f"{path_of(page)} -> {target.name}#{anchor}"
        for page in [*PAGES, *(ROOT / "src").rglob("*.md"), *(ROOT / "bench").glob("*.md")]
        for target, anchor in links(page)
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]

    assert not broken, "\n".join(broken)


def test_navigation_lists_every_page() -> None:
    navigation = re.findall(r'"([\w/-]+\.md)"', (ROOT / "zensical.toml").read_text(encoding="utf-8"))

    assert sorted(ROOT / "docs" / page for page in navigation) == sorted((ROOT / "docs").rglob("*.md"))


def test_reference_has_every_public_name() -> None:
    pages = [
        (ROOT / "docs" / "reference" / f"{name}.md").read_text(encoding="utf-8")
        for name in ("tasks", "stores", "queues", "records", "errors")
    ]
    listed = {name for page in pages for name in re.findall(r"(?:^::: |`)(?:rota\.)?(\w+)", page, re.MULTILINE)}

    # Async classes are documented through their sync counterparts.
    assert {name for name in rota.__all__ if not name.startswith("Async")} - listed == set()


def test_every_behaviour_of_the_core_api_links_to_its_code_and_its_test() -> None:
    page = (ROOT / "CODE_MAP.md").read_text(encoding="utf-8").partition("## Where each feature starts")[0]
    rows = re.findall(r"^\| (?!Behaviour).*", page, re.MULTILINE)

    assert rows
    for row in rows:
        definitions = re.findall(r"\[`(\w+)`\]\(([^)]+)\)", row)
        assert {Path(file).parts[0] for _, file in definitions} == {"src", "tests"}, row
        for name, file in definitions:
            source = (ROOT / file).read_text(encoding="utf-8")
            is_defined = re.search(rf"\b(def|class) {name}\b|^{name} =", source, re.MULTILINE)
            assert is_defined, f"{file} does not define {name}: update CODE_MAP.md"


def test_the_memory_engines_rules_name_existing_functions() -> None:
    names = re.findall(r"`(\w+)\.([\w.]+)`", memory.__doc__.partition("\n")[2])

    assert names
    for module, name in names:
        assert callable(attrgetter(name)(rules if module == "rules" else getattr(memory, module)))


def links(page: Path) -> list[tuple[Path, str]]:
    """Return the files that a page links to, each with the anchor."""
    targets = [match["target"] for match in _LINK.finditer(without_blocks(page)) if "://" not in match["target"]]
    parts = [target.partition("#") for target in targets]
    return [((page.parent / path).resolve() if path else page, anchor) for path, _, anchor in parts]


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub generates for a page's headings."""
    titles = re.findall(r"^#+ (.+)$", without_blocks(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def without_blocks(page: Path) -> str:
    return re.sub(r"^```.*?^```$", "", page.read_text(encoding="utf-8"), flags=re.DOTALL | re.MULTILINE)


def test_generated_parts_are_up_to_date() -> None:
    process = subprocess.run(
        [sys.executable, str(ROOT / "tools" / "make_docs.py"), "--check"], capture_output=True, text=True, check=False
    )
    assert process.returncode == 0, process.stdout + process.stderr


def test_contract_has_every_clause_that_the_conformance_suite_tests() -> None:
    text = "".join(page.read_text(encoding="utf-8") for page in (ROOT / "docs" / "reference" / "contract").glob("*.md"))
    tested = {clause for name in suite.__all__ for clause in suite.clauses_of(getattr(suite, name))} - {"E"}

    # P5 and P6 are about tasks, not about engines: see tests/tasks. R5 is about cost, and section M about two stores.
    others = {"P5", "P6", "R5", "M1", "M2", "M3", "M4"}
    others |= {f"K{number}" for number in range(1, 22)}  # See tests/worker.
    others |= {"K22"}  # See tests/engines/valkey.
    others |= {"K23"}  # See tests/worker.
    others |= {"O1", "O3", "O4"}  # See tests/tasks.
    others |= {f"Y{number}" for number in range(1, 8)}  # See tests/contrib/celery.
    others |= {"W7"}  # See tests/web.
    others |= {"X9"}  # Only on PostgreSQL.
    others |= {"F3", "F4", "F8", "F9", "F10", "F14", "F16"}  # Workflow logic above the engines.
    others |= {f"F{number}" for number in range(18, 23)} | {"S7"}  # See tests/tasks.
    assert sorted(re.findall(r"^- \*\*([A-Z]\d+)\b", text, re.MULTILINE)) == sorted(tested | others)
