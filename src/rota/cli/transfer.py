"""`rota copy`, `rota export` and `rota import`."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from rota.cli.exits import NOT_FOUND, USAGE, CommandError
from rota.cli.session import Session, who
from rota.cli.values import url
from rota.client import transfer
from rota.engines import open_engine
from rota.engines.protocol import Engine


def copy_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `rota copy`."""
    parser.add_argument("--from", metavar="URL", type=url, dest="source", help="the source store; default: --url")
    parser.add_argument("--to", metavar="URL", type=url, required=True, help="the target store, which must be empty")
    parser.epilog = "Stop all workers and producers first. If the copy is interrupted, run it again."


def copy(arguments: argparse.Namespace, session: Session) -> None:
    """Copy a stopped store to an empty one."""
    session.url = arguments.source or session.url
    source = session.engine
    with _open_target(arguments.to, {}) as target, _progress() as progress:
        counts = transfer.copy(source, target, progress)
        outcome = f"copied {_summary(counts)} to {target.url}"
        target.monitoring.log_action(who(), f"rota copy --from {source.url} --to {target.url}", None, outcome, "[]")
    session.answer({"from": source.url, "to": target.url, "copied": dict(counts)}, outcome)
    session.note(f"Do not restart workers on {source.url}: it still has the jobs, so they would run twice.")
    session.advise(f"Start producers and workers with ROTA_URL={target.url}.")


def export_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `rota export`."""
    parser.add_argument("file", metavar="FILE", nargs="?", default="-", help="default: standard output")
    parser.epilog = "Stop all workers and producers first."


def export(arguments: argparse.Namespace, session: Session) -> None:
    """Write a stopped store to a file."""
    contents = transfer.dump(session.engine)
    with _open_file(arguments.file, "w") as file, _progress() as progress:
        counts = transfer.write_export(contents, file.write, progress)
    if arguments.file != "-":
        session.answer({"exported": dict(counts)}, f"wrote {_summary(counts)} to {arguments.file}")
    session.note(f"If you import this elsewhere, do not restart workers on {session.shown_url}: jobs would run twice.")


def import_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of `rota import`."""
    parser.add_argument("file", metavar="FILE", nargs="?", default="-", help="default: standard input")
    parser.epilog = "If the import is interrupted, run it again."


def import_(arguments: argparse.Namespace, session: Session) -> None:
    """Load the output of `rota export` into an empty store."""
    with _open_file(arguments.file, "r") as file:
        contents = transfer.read_export(file)
        with _open_target(session.url, session.options) as target, _progress() as progress:
            counts = transfer.load(target, contents, progress)
    session.answer({"imported": dict(counts)}, f"stored {_summary(counts)} in {session.shown_url}")
    session.note("Do not restart workers on the exported store: it still has the jobs, so they would run twice.")


def _open_target(target: str, options: dict[str, Any]) -> closing[Engine]:
    """Open the engine directly, because `rota.open` refuses an incomplete store."""
    if target.startswith("memory:"):
        raise CommandError(USAGE, f"{target} exists only inside one process: choose a durable store")
    return closing(open_engine(target, options | {"create": True}, None))


@contextmanager
def _open_file(name: str, mode: str) -> Iterator[Any]:
    if name == "-":
        yield sys.stdout if mode == "w" else sys.stdin
        return
    try:
        with open(name, mode, encoding="utf-8", errors="replace") as file:
            yield file
    except OSError as error:
        raise CommandError(NOT_FOUND, f"cannot use {name!r}: {error.strerror}") from None


@contextmanager
def _progress() -> Iterator[transfer.Progress]:
    from rich.console import Console

    with Console(stderr=True, quiet=not sys.stderr.isatty()).status("Reading") as status:
        yield lambda counts: status.update(_summary(counts))


def _summary(counts: Counter[str]) -> str:
    parts = [f"{counts[kind]:,} {kind}{'s' * (counts[kind] > 1)}" for kind in ("job", "schedule") if counts[kind]]
    return " and ".join(parts) or "no jobs"
