"""Every example in the documentation runs, every link leads somewhere, and generated parts are up to date."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from runner import WrongExample, read_blocks, run_page

import rota
from conformance import suite as tck

ROOT = Path(__file__).resolve().parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *(ROOT / "examples").rglob("*.md")])
# Blocks that run, and blocks that do not.
EXAMPLES, TEXTS = {"python", "console"}, {"output", "sh", "text", "sql", "toml", "json", "ini", "mermaid"}

# A page that names one of these variables, or sets it like this, gets a server.
SERVERS = {
    "POSTGRES_URL": "empty_postgres_url",
    "REDIS_URL": "redis_url",
    "VALKEY_URL": "valkey_url",
    "ROTA_URL=redis://": "redis_url",
    'ROTA_URL="$REDIS_URL"': "redis_url",
}

_LINK = re.compile(r"(?<!!)\[[^\]]+\]\((?P<target>[^)\s]+)\)")


def path_of(page: Path) -> str:
    return str(page.relative_to(ROOT))


def has_examples(page: Path) -> bool:
    return any(block.kind in EXAMPLES for block in read_blocks(page.read_text(encoding="utf-8")))


@pytest.mark.parametrize("page", [page for page in PAGES if has_examples(page)], ids=path_of)
def test_examples_do_what_the_page_says(page: Path, tmp_path: Path, request: pytest.FixtureRequest) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("ROTA_", "PYTEST_"))}
    path = f"{Path(sys.executable).parent}{os.pathsep}{environment['PATH']}"
    # As on a terminal, each line is printed at once.
    environment |= {"PATH": path, "COLUMNS": "100", "PYTHONUNBUFFERED": "1"}
    if page.name == "engines.md":
        environment["PYTHONPATH"] = os.pathsep.join([str(ROOT / "src"), str(ROOT / "tests")])
    for text, fixture in SERVERS.items():
        if text in page.read_text(encoding="utf-8"):
            environment[text.partition("=")[0]] = request.getfixturevalue(fixture)

    ended = subprocess.run(
        [sys.executable, "-W", "error", str(Path(__file__).with_name("runner.py")), str(page)],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )

    assert ended.returncode == 0, ended.stderr + ended.stdout
    assert re.fullmatch(r"[1-9]\d* examples\n", ended.stdout)
    assert ended.stderr == ""


def test_blocks_are_of_a_known_kind() -> None:
    """Otherwise, an example with a misspelled kind would not run."""
    for page in PAGES:
        text = page.read_text(encoding="utf-8")
        blocks = read_blocks(text)

        assert {block.kind for block in blocks} <= EXAMPLES | TEXTS, page
        assert len(re.findall(r"^\s*```", text, re.MULTILINE)) == 2 * len(blocks), f"{page}: a fence is not closed"


def test_python_is_not_wider_than_the_site() -> None:
    blocks = [(page, block) for page in PAGES for block in read_blocks(page.read_text(encoding="utf-8"))]
    lines = [(page, line) for page, block in blocks if block.kind == "python" for line in block.text.splitlines()]

    assert [(path_of(page), line) for page, line in lines if len(line) > 88] == []


def test_links_lead_somewhere() -> None:
    for page in PAGES:
        for target, anchor in links(page):
            assert target.exists(), f"{page}: there is no {target}"
            assert not anchor or anchor in anchors(target), f"{page}: {target} has no heading #{anchor}"


def test_every_page_can_be_reached_from_the_readme() -> None:
    reached: set[Path] = set()
    waiting = [ROOT / "README.md"]
    while waiting:
        page = waiting.pop()
        if page.suffix == ".md" and page not in reached:
            reached.add(page)
            waiting += [target for target, _ in links(page)]

    assert set(PAGES) - reached == set()


def test_site_has_every_page() -> None:
    """The builder of the site leaves out pages that its navigation does not name."""
    navigation = re.findall(r'"([\w/-]+\.md)"', (ROOT / "zensical.toml").read_text(encoding="utf-8"))

    assert sorted(ROOT / "docs" / page for page in navigation) == sorted((ROOT / "docs").rglob("*.md"))


def test_reference_has_every_public_name() -> None:
    pages = [(ROOT / "docs" / "reference" / page).read_text() for page in ("tasks.md", "stores.md", "errors.md")]
    listed = {name for page in pages for name in re.findall(r"(?:^::: |`)(?:rota\.)?(\w+)", page, re.MULTILINE)}

    # The async forms have the same members as the others.
    assert {name for name in rota.__all__ if not name.startswith("Async")} - listed == set()


def links(page: Path) -> list[tuple[Path, str]]:
    """Return the files that a page links to, each with the anchor."""
    targets = [found["target"] for found in _LINK.finditer(without_blocks(page)) if "://" not in found["target"]]
    parts = [target.partition("#") for target in targets]
    return [((page.parent / path).resolve() if path else page, anchor) for path, _, anchor in parts]


def anchors(page: Path) -> set[str]:
    """Return the anchors that GitHub makes of a page's headings."""
    titles = re.findall(r"^#+ (.+)$", without_blocks(page), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", title.lower()).replace(" ", "-") for title in titles}


def without_blocks(page: Path) -> str:
    return re.sub(r"^```.*?^```$", "", page.read_text(encoding="utf-8"), flags=re.DOTALL | re.MULTILINE)


def test_generated_parts_are_up_to_date() -> None:
    ended = subprocess.run(
        [sys.executable, str(ROOT / "docs" / "generate.py"), "--check"], capture_output=True, text=True, check=False
    )
    assert ended.returncode == 0, ended.stdout + ended.stderr


def test_contract_has_every_clause_that_the_conformance_suite_tests() -> None:
    text = (ROOT / "docs" / "reference" / "contract.md").read_text(encoding="utf-8")
    tested = {clause for name in tck.__all__ for clause in tck.clauses_of(getattr(tck, name))} - {"E"}

    # P5 and P6 are about tasks, not about engines: see tests/tasks. R5 is about cost, and section M about two stores.
    others = {"P5", "P6", "R5", "M1", "M2", "M3", "M4"}
    assert set(re.findall(r"^- \*\*([A-Z]\d+)\b", text, re.MULTILINE)) == tested | others


def test_errors_page_quotes_messages_that_exist() -> None:
    page = (ROOT / "docs" / "reference" / "errors.md").read_text(encoding="utf-8")
    table = page.partition("## Find a message")[2].partition("\n## ")[0]
    source = "".join(module.read_text(encoding="utf-8") for module in (ROOT / "src").rglob("*.py"))
    quoted = re.findall(r"`(.+?)`", "".join(re.findall(r"^\| (`.+?) \| ", table, re.MULTILINE)))

    assert len(quoted) > 10
    assert [text for text in quoted if text not in source] == []


def test_readme_has_the_two_commands() -> None:
    readme = (ROOT / "README.md").read_text(encoding="utf-8")

    assert "\npython3 -m venv .venv && .venv/bin/pip install . && .venv/bin/rota demo\n" in readme
    assert (
        "\npython3 -m venv .venv && .venv/bin/pip install -e '.[test]' && .venv/bin/python -m pytest -n 6\n" in readme
    )


# -- The runner --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("page", "error"),
    [
        ("```python\nassert 1 == 2\n```\n", AssertionError),
        ("```python\nprint(1)\n```\n\n```output\n2\n```\n", WrongExample),
        ("```console\n$ echo one\ntwo\n```\n", WrongExample),
        ("```console\n$ true\n$ exit 3\n```\n", WrongExample),
        ("```console\n$ sh -c 'echo one; exec sleep 60'\none\n^C\n```\n", WrongExample),
    ],
)
def test_runner_notices_wrong_examples(
    page: str, error: type[Exception], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    path = tmp_path / "page.md"
    path.write_text(page, encoding="utf-8")

    with pytest.raises(error):
        run_page(path)


def test_runner_accepts_any_text_for_dots(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    path = tmp_path / "page.md"
    path.write_text("```python\nprint('a b c')\n```\n\n```output\na ... c\n```\n", encoding="utf-8")

    assert run_page(path) == 1
