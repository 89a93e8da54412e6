"""The command line: all commands, and the options that they share.

To add a command, add it to ``COMMANDS`` and write two functions in its module: ``NAME_options(parser)`` adds its
arguments, and ``NAME(arguments, session)`` runs it and returns an exit code, or ``None`` for success. The module is
imported only when the command is used. The function reads and writes through ``session`` and ``rota.cli.output``, and
raises ``CommandError`` to refuse something. ``docs/generate.py`` writes the reference.
"""

from __future__ import annotations

import argparse
import re
import textwrap
from importlib import import_module
from keyword import iskeyword
from typing import Any

from rota import __version__
from rota.cli import exits, values

# The module of each command, and what it does.
COMMANDS = {
    "enqueue": ("enqueue", "store a job, or one for each line of a file"),
    "run": ("run", "run the tasks of an app"),
    "work": ("work", "run a program for each job"),
    "stats": ("stats", "count the jobs of each queue"),
    "top": ("top", "watch queues, groups and workers"),
    "jobs": ("jobs", "list the jobs of a queue"),
    "show": ("jobs", "show everything about a job"),
    "groups": ("stats", "list the groups of a queue"),
    "explain": ("jobs", "say why a job or a group does not run, and what to do"),
    "batches": ("batches", "list batches of jobs and how far they are"),
    "batch": ("batches", "show how far a batch is, or cancel it"),
    "run-now": ("control", "make jobs ready that wait for their time or their next attempt"),
    "cancel": ("control", "delete jobs that are waiting or running"),
    "failures": ("dead", "group dead letters by their cause"),
    "dead": ("dead", "list dead letters with their errors"),
    "redrive": ("dead", "run dead letters again"),
    "pause": ("control", "hand out no more jobs of a queue or a group"),
    "resume": ("control", "hand out the jobs of a paused queue or group again"),
    "purge": ("control", "delete the jobs of a queue"),
    "sweep": ("control", "make expired jobs dead letters, and delete what is no longer kept"),
    "configure": ("limits", "show or change the options of a queue"),
    "limit": ("limits", "define, change or list limits that queues share"),
    "schedules": ("schedules", "list what runs regularly, and when it runs next"),
    "schedule": ("schedules", "run a schedule now, or pause, resume or delete it"),
    "workers": ("watching", "list the workers and what they run"),
    "log": ("watching", "list what people have changed"),
    "copy": ("transfer", "copy the store to another one, such as SQLite to PostgreSQL"),
    "export": ("transfer", "write the store to a file"),
    "import": ("transfer", "read a file of `rota export` into an empty store"),
    "migrate": ("migrate", "create the schema of a database, or bring it up to date"),
    "doctor": ("doctor", "check the store for known dangers"),
    "web": ("web", "open the web page of the store"),
    "demo": ("demo", "see Rota at work: kill a worker, and verify that nothing is lost"),
}
_OTHER_NAMES = {
    "worker": "run",
    "start": "run",
    "requeue": "redrive",
    "retry": "redrive",
    "info": "stats",
    "list": "jobs",
}
"""Names that other libraries give to these commands."""
_WITHOUT_JSON = ("run", "work", "top", "web", "demo")

_DESCRIPTION = """\
Background jobs on SQLite, PostgreSQL, Valkey and Redis.

The store is --url, or that of --app, or else the environment variable ROTA_URL, or else sqlite:///rota.db in this
directory.

commands (`rota COMMAND --help` shows their options):
"""


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of all commands."""
    codes = "\n".join(f"  {code:>3}  {meaning}" for code, meaning in exits.MEANING.items())
    parser = _MainParser(
        usage="rota COMMAND [arguments] [options]",
        description=_DESCRIPTION + "\n".join(f"  {name:<11}{summary}" for name, (_, summary) in COMMANDS.items()),
        epilog=f"{values.HELP}\n\nexit codes:\n{codes}",
        formatter_class=_HelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument("--version", action="version", version=f"rota {__version__}")
    _add_store(parser, None)
    commands = parser.add_subparsers(
        prog="rota", metavar="COMMAND", required=True, parser_class=CommandParser, help=argparse.SUPPRESS
    )
    for name in COMMANDS:
        commands.add_parser(name, command=name)
    return parser


class _HelpFormatter(argparse.HelpFormatter):
    """Wraps paragraphs and lists at the width of the terminal. Lines of a list are indented."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        lines = []
        for line in re.sub(r"(?<=\S)\n(?=\S)", " ", text).split("\n"):
            first_column = re.match(r" *(\S+ {2,})?", line)
            assert first_column is not None
            hanging = " " * first_column.end() if line.startswith(" ") else ""
            lines.append(textwrap.fill(line, width, subsequent_indent=hanging, break_on_hyphens=False))
        return "\n".join(lines)


class _MainParser(argparse.ArgumentParser):
    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if action.choices is not None and value not in action.choices:
            from difflib import get_close_matches

            similar = [_OTHER_NAMES[value]] if value in _OTHER_NAMES else get_close_matches(value, COMMANDS, 1)
            advice = f"did you mean `rota {similar[0]}`?" if similar else "`rota --help` lists all"
            raise argparse.ArgumentError(None, f"there is no command {value!r}: {advice}")


class CommandParser(argparse.ArgumentParser):
    """The parser of one command. It gets its options when it is used."""

    def __init__(self, *, command: str, **options: Any) -> None:
        summary = COMMANDS[command][1]
        super().__init__(
            description=f"{summary[0].upper()}{summary[1:]}.",
            formatter_class=_HelpFormatter,
            allow_abbrev=False,
            **options,
        )
        self._command = command
        self.is_loaded = False

    def load(self) -> None:
        """Import the command, and add its options."""
        self.is_loaded = True
        module = import_module(f"rota.cli.{COMMANDS[self._command][0]}")
        function = self._command.replace("-", "_")
        getattr(module, f"{function}_options")(self)
        if self._command not in _WITHOUT_JSON:
            self.add_argument("--json", action="store_true", help="print JSON, with times in POSIX seconds")
        # If the store was named before the command, this must not replace it.
        _add_store(self, argparse.SUPPRESS)
        self.set_defaults(function=getattr(module, f"{function}_" if iskeyword(function) else function))

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        """Parse options that stand before, between and after the other arguments."""
        if self.is_loaded:
            # ``parse_known_intermixed_args`` calls this method.
            return super().parse_known_args(args, namespace)
        self.load()
        program: list[str] = []
        if "--" in args:
            start = args.index("--")
            args, program = args[:start], args[start + 1 :]
        if self._command != "work":
            args, program = [*args, *map(_Argument, program)], []
        parsed, unknown = self.parse_known_intermixed_args(args, namespace)
        if unknown:
            # The parser of all commands would print its own usage.
            self.error(f"unrecognized arguments: {' '.join(unknown)}")
        parsed.program = program
        return parsed, []

    def _parse_optional(self, arg_string: str) -> Any:
        return None if isinstance(arg_string, _Argument) else super()._parse_optional(arg_string)


class _Argument(str):
    """A word after ``--``, which is no option. ``parse_known_intermixed_args`` loses the ``--``."""


def _add_store(parser: argparse.ArgumentParser, default: Any) -> None:
    parser.add_argument(
        "--url", type=values.url, default=default, help="the store; default: ROTA_URL, or else sqlite:///rota.db"
    )
    parser.add_argument("--app", default=default, metavar="MODULE[:APP]", help="use the store of this app")


# -- Options of several commands ---------------------------------------------------------------------------------------


def add_queue(parser: argparse.ArgumentParser) -> None:
    """Add the name of a queue."""
    parser.add_argument("queue", metavar="QUEUE")


def add_page(parser: argparse.ArgumentParser, after: str, kind: Any = values.number) -> None:
    """Add the options of a list that is read in pages."""
    parser.add_argument("--limit", type=values.count, default=50, metavar="N", help="list at most N (default 50)")
    parser.add_argument("--after", type=kind, metavar=after, help=f"list what comes after this {after.lower()}")


def add_yes(parser: argparse.ArgumentParser) -> None:
    """Add the option that answers ``Session.confirm``."""
    parser.add_argument("--yes", action="store_true", help="do not ask for confirmation")
