"""Regenerate the regions between `<!-- generated: NAME -->` and `<!-- end: NAME -->` in the documentation."""

from __future__ import annotations

import inspect
import re
import tomllib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from textwrap import dedent, fill
from typing import Any

import click

from rota.cli.commands import SECTIONS
from rota.cli.errors import EXIT_CODE_HELP
from rota.cli.main import cli

ROOT = Path(__file__).resolve().parent.parent
_REGION = re.compile(r"(<!-- generated: (?P<name>[\w-]+) -->\n).*?(<!-- end: (?P=name) -->)", re.DOTALL)


def table(header: tuple[str, ...], rows: Iterable[tuple[object, ...]]) -> str:
    """Return a Markdown table."""
    lines = [header, ("---",) * len(header), *rows]
    return "\n".join("| " + " | ".join(map(str, line)) + " |" for line in lines)


def commands() -> str:
    """Return the CLI's help pages as Markdown."""
    blocks = []
    for title, members in SECTIONS.items():
        blocks.append(f"## {title}")
        for name in members:
            blocks += _describe_command(f"rota {name}", cli.commands[name])
    return "\n\n".join(blocks)


def _describe_command(path: str, command: click.Command) -> Iterator[str]:
    if isinstance(command, click.Group):
        for name, subcommand in command.commands.items():
            yield from _describe_command(f"{path} {name}", subcommand)
        return
    context = click.Context(command)
    yield f"### {path}"
    yield _code_block(" ".join([path, *command.collect_usage_pieces(context)]))
    for paragraph in inspect.cleandoc(command.help or "").split("\n\n"):
        if paragraph.startswith("\b\n"):
            yield _code_block(dedent(paragraph.removeprefix("\b\n")))
        else:
            yield fill(_quote_options(paragraph), 120, break_on_hyphens=False)
    options = [param for param in command.params if isinstance(param, click.Option) and not param.hidden]
    if rows := [_describe_option(option, context) for option in options if option.name not in ("url", "app")]:
        yield table(("Option", "Description"), rows)


def _describe_option(option: click.Option, context: click.Context) -> tuple[str, str]:
    names, description = ", ".join(option.opts + option.secondary_opts), _quote_options(option.help or "")
    metavar = "" if option.is_flag else option.make_metavar(context)
    if "|" in metavar:  # Markdown dialects disagree on how to escape a pipe in a table.
        description += f" One of {', '.join(f'`{choice}`' for choice in metavar.strip('[]').split('|'))}."
        metavar = "VALUE"
    if type(option.default) in (str, int) and option.default != "":
        description += f" Default: `{option.default}`."
    return f"`{f'{names} {metavar}'.strip()}`", description


def _quote_options(text: str) -> str:
    """Put options and environment variables in backticks, unless they already are."""
    return re.sub(r"`[^`]*`|--[a-z-]+|\$?ROTA_\w+", lambda match: f"`{match[0].strip('`')}`", text)


def _code_block(text: str) -> str:
    return f"```text\n{text}\n```"


def exit_codes() -> str:
    """Return a table of the CLI's exit codes."""
    return table(("Code", "Meaning"), EXIT_CODE_HELP.items())


def pages() -> str:
    """Return the site's navigation for `llms.txt`, with the first sentence of each page."""
    navigation = tomllib.loads((ROOT / "zensical.toml").read_text(encoding="utf-8"))["project"]["nav"]
    sections = [(title, target) for entry in navigation for title, target in entry.items()]
    return "\n\n".join(f"## {title}\n\n" + "\n".join(_list_pages(title, target)) for title, target in sections)


def _list_pages(title: str, target: str | list[dict[str, Any]]) -> Iterator[str]:
    if isinstance(target, str):
        yield f"- [{title}]({target.removesuffix('.md')}.html): {_first_sentence(target)}"
        return
    for entry in target:
        for child_title, child in entry.items():
            yield from _list_pages(child_title, child)


def _first_sentence(page: str) -> str:
    """Return the first sentence below a page's title, without links."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    paragraph = text[text.index("# ") :].split("\n\n")[1].replace("\n", " ")
    plain = re.sub(r"\[([^]]+)\]\([^)]+\)", r"\1", paragraph)
    return re.split(r"(?<=[.:]) ", plain)[0].rstrip(".:") + "."


REGIONS: dict[str, Callable[[], str]] = {"commands": commands, "exit-codes": exit_codes, "pages": pages}


@click.command(help=__doc__)
@click.option("--check", is_flag=True, help="Change nothing, and fail if a file is out of date.")
def main(check: bool) -> None:
    """Update or check every page."""
    outdated = []
    for page in (ROOT / "README.md", ROOT / "docs" / "llms.txt", *sorted((ROOT / "docs").rglob("*.md"))):
        text = page.read_text(encoding="utf-8")
        updated = _REGION.sub(lambda match: f"{match[1]}\n{REGIONS[match['name']]()}\n\n{match[3]}", text)
        if updated != text:
            outdated.append(str(page.relative_to(ROOT)))
            if not check:
                page.write_text(updated, encoding="utf-8")
                click.echo(f"Updated {outdated[-1]}")
    if check and outdated:
        raise click.ClickException(f"out of date: {', '.join(outdated)}. Run `python tools/generate.py`.")


if __name__ == "__main__":
    main()
