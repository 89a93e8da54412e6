"""Writes the generated parts of the documentation. With ``--check``, it only names those that are out of date (exit 1).

These are the regions between ``<!-- generated: NAME -->`` and ``<!-- end: NAME -->`` in README.md and docs.
"""

from __future__ import annotations

import argparse
import re
import sys
import tomllib
from collections.abc import Callable, Iterable
from pathlib import Path
from textwrap import dedent, fill

from rota.cli import exits, values
from rota.cli.parser import COMMANDS, CommandParser

ROOT = Path(__file__).resolve().parent.parent
_REGION = re.compile(r"(<!-- generated: (?P<name>[\w-]+) -->\n).*?(<!-- end: (?P=name) -->)", re.DOTALL)


def table(head: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> str:
    """Return a Markdown table."""
    lines = [head, ("---",) * len(head), *rows]
    return "\n".join("| " + " | ".join(str(cell).replace("|", "\\|") for cell in line) + " |" for line in lines)


# -- The command line --------------------------------------------------------------------------------------------------


def commands() -> str:
    """Return a section for each command with its arguments."""
    parts = []
    for name in COMMANDS:
        parser = CommandParser(command=name, prog=f"rota {name}")
        parser.load()
        parts += [f"### rota {name}", parser.description or "", f"```text\n{_usage(parser)}\n```", _arguments(parser)]
        parts += map(_paragraph, (parser.epilog or "").split("\n\n"))
    return "\n\n".join(filter(None, parts))


def _paragraph(text: str) -> str:
    """Return a paragraph of a help text. Indented lines are examples."""
    return f"```text\n{dedent(text)}\n```" if text.startswith(" ") else fill(text, 120, break_on_hyphens=False)


def _usage(parser: argparse.ArgumentParser) -> str:
    if parser.usage:
        return parser.usage
    shapes = {"?": "[{0}]", "*": "[{0} ...]", "+": "{0} [{0} ...]", "None": "{0}"}
    words = [shapes[str(one.nargs)].format(one.metavar) for one in parser._actions if not one.option_strings]
    return " ".join([parser.prog, *words, "[options]"])


def _arguments(parser: argparse.ArgumentParser) -> str:
    rows = []
    for action in parser._actions:
        value = "" if action.nargs == 0 else f" {action.metavar or '|'.join(action.choices or [action.dest.upper()])}"
        names = ", ".join(name + value for name in action.option_strings)
        if action.help and action.dest not in ("help", "url", "app"):
            rows.append((f"`{names or action.metavar}`", action.help))
    return table(("argument", "meaning"), rows) if rows else ""


def command_values() -> str:
    """Return how times are written on the command line."""
    return values.HELP


def exit_codes() -> str:
    """Return a table of the exit codes."""
    return table(("code", "meaning"), exits.MEANING.items())


# -- The pages of the site ---------------------------------------------------------------------------------------------


def pages() -> str:
    """Return a list of all pages for ``llms.txt``, each with its first sentence."""
    project = tomllib.loads((ROOT / "zensical.toml").read_text(encoding="utf-8"))["project"]
    lines = []
    for title, entries in ((title, entries) for part in project["nav"] for title, entries in part.items()):
        lines += [f"## {title}", "", *_list_pages(entries), ""]
    return "\n".join(lines).strip()


def _list_pages(entries: list[dict[str, object]]) -> Iterable[str]:
    for title, target in (pair for entry in entries for pair in entry.items()):
        if isinstance(target, list):
            yield from _list_pages(target)
        else:
            yield f"- [{title}]({Path(str(target)).with_suffix('.html')}): {_first_sentence(str(target))}"


def _first_sentence(page: str) -> str:
    """Return the first sentence under a page's heading, without links."""
    paragraph = (ROOT / "docs" / page).read_text(encoding="utf-8").split("\n\n")[1].replace("\n", " ")
    return re.split(r"(?<=[.:]) ", re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", paragraph))[0].rstrip(".:") + "."


# -- Files -------------------------------------------------------------------------------------------------------------

REGIONS: dict[str, Callable[[], str]] = {
    "commands": commands,
    "command-values": command_values,
    "exit-codes": exit_codes,
    "pages": pages,
}


def update(page: Path, *, check: bool) -> bool:
    """Write the regions of a page, unless ``check`` is set. Return whether they were up to date."""
    text = page.read_text(encoding="utf-8")
    fresh = _REGION.sub(lambda found: f"{found[1]}\n{REGIONS[found['name']]()}\n\n{found[3]}", text)
    if fresh != text:
        print(f"{'out of date' if check else 'written'}: {page.relative_to(ROOT)}")
        if not check:
            page.write_text(fresh, encoding="utf-8")
    return fresh == text


def main() -> int:
    """Write or check all pages."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--check", action="store_true", help="change nothing; exit 1 if something is out of date")
    check = parser.parse_args().check
    files = [ROOT / "README.md", ROOT / "docs" / "llms.txt", *sorted((ROOT / "docs").rglob("*.md"))]
    outdated = [page for page in files if not update(page, check=check)]
    if check and outdated:
        print("run: python docs/generate.py", file=sys.stderr)
    return 1 if check and outdated else 0


if __name__ == "__main__":
    sys.exit(main())
