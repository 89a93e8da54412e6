"""``rota configure`` and ``rota limit``: how jobs are handed out."""

from __future__ import annotations

import argparse
from typing import Any, get_args

from rota.cli import values
from rota.cli.exits import NOT_FOUND, USAGE, CommandError
from rota.cli.output import print_fields, print_json, relative_text, shell_command
from rota.cli.parser import add_queue
from rota.cli.session import Session
from rota.core.models import OnDead

_DEFAULT = "default"
_UNLIMITED = "none"


def _or(word: str, convert: Any) -> Any:
    """Return the type of an option whose value may also be a word, which means ``None``."""

    def read(text: str) -> Any:
        # The namespace has ``None`` for options that are not given.
        if text == word:
            return word
        try:
            return convert(text)
        except argparse.ArgumentTypeError as error:
            raise argparse.ArgumentTypeError(f"{error}, or `{word}`") from None

    return read


def _one_of(**meanings: Any) -> Any:
    """Return the type of an option that is one of these words."""

    def read(text: str) -> Any:
        if text not in meanings:
            raise argparse.ArgumentTypeError(f"{text[:40]!r} is neither {' nor '.join(meanings)}")
        return meanings[text]

    return read


def _names(text: str) -> list[str]:
    return text.split(",")


_OPTIONS = {
    "ordered": (_one_of(yes=True, no=False), "yes|no", "run the jobs of a group one at a time, in their order"),
    "max_running": (values.count, "N", "how many jobs run at the same time"),
    "max_running_per_group": (values.count, "N", "how many jobs of each group run at the same time"),
    "rate": (values.rate, "RATE", "how often jobs start, such as 60/m"),
    "rate_per_group": (values.rate, "RATE", "how often jobs of each group start"),
    "limits": (_names, "NAME,…", "limits that the queue shares with others, see `rota limit`"),
    "on_dead": (
        _one_of(**{word: word for word in get_args(OnDead)}),
        "continue|pause",
        "what happens to a group when one of its jobs dies",
    ),
    "partitions": (values.count, "N", "how many lines a cluster makes of the queue; only before its first job"),
}


def configure_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota configure``."""
    add_queue(parser)
    for name, (convert, shown, text) in _OPTIONS.items():
        parser.add_argument(f"--{name.replace('_', '-')}", type=_or(_DEFAULT, convert), metavar=shown, help=text)
    parser.add_argument("--create", action="store_true", help="also if there is no such queue yet")
    parser.epilog = "The value `default` takes an option back. Workers that run follow a change at once."


def configure(arguments: argparse.Namespace, session: Session) -> None:
    """Change options of the line, and print all."""
    store = session.open()
    given = {name: value for name in _OPTIONS if (value := getattr(arguments, name)) is not None}
    if given:
        if not arguments.create:
            session.check_queue(arguments.queue, "To set its options before its first job, add --create")
        store.configure(
            arguments.queue, **{name: None if value == _DEFAULT else value for name, value in given.items()}
        )
        session.log_change(queue=arguments.queue)
    options = session.engine.queue(arguments.queue, {}).explain_input(None, None).options._asdict()
    if session.json:
        print_json(options)
        return
    shown = options | {"limits": ", ".join(options["limits"]) or "none"}
    print_fields([(name, "unlimited" if value is None else value) for name, value in shown.items()])


def limit_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota limit``."""
    parser.add_argument("name", metavar="LIMIT", nargs="?", help="default: list all")
    for name in ("max_running", "rate"):
        convert, shown, text = _OPTIONS[name]
        option = f"--{name.replace('_', '-')}"
        parser.add_argument(option, type=_or(_UNLIMITED, convert), metavar=shown, help=f"{text}, or none")


def limit(arguments: argparse.Namespace, session: Session) -> None:
    """Define or change a limit that queues share, or list all."""
    given = {name: value for name in ("max_running", "rate") if (value := getattr(arguments, name)) is not None}
    if given and arguments.name is None:
        raise CommandError(USAGE, "name the limit, as in `rota limit openai --max-running 10`")
    store = session.open(create=bool(given))
    limits = {one.name: one for one in store.limits()}
    if arguments.name is not None and not given and arguments.name not in limits:
        advice = f"define it with {shell_command('limit', arguments.name, '--max-running', 10)}"
        raise CommandError(NOT_FOUND, f"there is no limit {arguments.name!r}: {advice}")
    if given:
        present = limits.get(arguments.name)
        wanted = {name: given.get(name, present and getattr(present, name)) for name in ("max_running", "rate")}
        store.limit(arguments.name, **{name: None if value == _UNLIMITED else value for name, value in wanted.items()})
        session.log_change()
        limits = {one.name: one for one in store.limits()}
    session.answer_list(
        [one for one in limits.values() if arguments.name in (None, one.name)],
        {
            "limit": lambda one: one.name,
            "max running": lambda one: one.max_running,
            "running": lambda one: None if one.max_running is None else one.running,
            "rate": lambda one: one.rate,
            "next start": lambda one: relative_text(one.next_start_at, session.now),
        },
        "no limits that queues share",
    )
