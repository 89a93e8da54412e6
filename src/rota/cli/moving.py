"""``rota copy``, ``rota export`` and ``rota import``: move a store."""

from __future__ import annotations

import argparse
import signal
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from shutil import copyfileobj
from tempfile import TemporaryFile
from typing import TYPE_CHECKING, Any

from rota.cli.exits import INTERRUPTED, NOT_FOUND, USAGE, CommandError
from rota.cli.output import counted, shell_command, time_text
from rota.cli.session import Session, who
from rota.cli.values import url
from rota.client import moving_files, transfer
from rota.core.redaction import masked
from rota.core.units import seconds
from rota.engines.protocol.moving import HeldJob
from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown

if TYPE_CHECKING:
    from rota import Store
    from rota.client.transfer import State
    from rota.engines.protocol import Engine

# How often the command says what it does, in seconds.
_INTERVAL, _WAITING_INTERVAL = 0.2, 10.0
# How often it looks for new jobs in the old store.
_PAUSE = 1.0


def copy_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota copy``."""
    parser.add_argument("--from", metavar="URL", type=url, dest="source", help="the old store; default: that of --url")
    parser.add_argument("--to", metavar="URL", type=url, help="the new store, which must be empty")
    parser.add_argument(
        "--follow", action="store_true", help="go on with jobs that producers still write to the old store"
    )
    parser.add_argument("--undo", action="store_true", help="let the old store hand out its jobs again")
    parser.epilog = "The old store hands out no jobs from now on. A copy that was interrupted goes on if you repeat it."


def copy(arguments: argparse.Namespace, session: Session) -> int | None:
    """Copy a store to another one."""
    if (arguments.to is None) != arguments.undo or (arguments.undo and arguments.follow):
        raise CommandError(USAGE, "name the new store with --to URL, or go back to the old one with --undo")
    session.url = arguments.source or session.url
    source = session.open()
    if arguments.undo:
        went_on = transfer.go_on(source._core.engine)
        text = "hands out its jobs again" if went_on else "has not been copied, so nothing was changed"
        session.answer(went_on, f"{session.shown_url} {text}")
        if went_on:
            source.log_action(who(), f"rota copy --from {session.shown_url} --undo")
        return None
    other = Session(arguments.to)
    try:
        target = other.open(create_schema=True)
        return _copy(arguments, session, source, target)
    finally:
        other.close()


def _copy(arguments: argparse.Namespace, session: Session, source: Store, target: Store) -> int | None:
    old, new = source._core.engine, target._core.engine
    earlier = _read_counts(new)
    undo = shell_command("copy", "--from", session.shown_url, "--undo")
    progress = Progress(session)
    try:
        with progress:
            state = transfer.copy(old, new, progress)
            # What producers have written meanwhile.
            state = transfer.copy(old, new, progress)
    except (KeyboardInterrupt, Exception) as error:
        # A ``ValueError`` says itself what to do. It is also raised if the old store hands out its jobs again.
        is_final = isinstance(error, ValueError)
        if progress.has_begun and (not is_final or transfer.read_note(old, "to")):
            again = "" if is_final else "the same command goes on with the copy, and "
            session.note(f"{session.shown_url} hands out no jobs now: {again}{undo} goes back to the old store")
        if isinstance(error, KeyboardInterrupt):
            return INTERRUPTED
        raise
    shown = masked(arguments.to)
    counts = {"copied": _without(state.counts, earlier), "earlier": earlier}
    document = {"from": session.shown_url, "to": shown, **counts, "checksum": f"{state.checksum:016x}"}
    outcome = f"copied {_summary(counts['copied'])} to {shown}, and found them there{_describe_earlier(earlier)}"
    target.log_action(who(), f"rota copy --from {session.shown_url} --to {shown}", outcome=outcome)
    session.answer(document, outcome)
    session.advise(
        f"Start producers and workers with ROTA_URL={shown}, and stop the old ones.", f"To go back instead, run {undo}."
    )
    if arguments.follow:
        session.note("following the old store until Ctrl-C")
        _follow(session, old, new, state)
    return None


def _follow(session: Session, old: Engine, new: Engine, state: State) -> None:
    """Copy new jobs until Ctrl-C. If a database fails, go on when it is back."""
    has_failed = False
    try:
        while True:
            jobs = state.counts["job"]
            try:
                state = transfer.copy(old, new, lambda state, held: None)
                has_failed = False
            except (EngineUnavailable, EngineBusy, OutcomeUnknown) as error:
                if not has_failed:
                    session.note(f"{error}; trying again")
                has_failed = True
            if state.counts["job"] > jobs:
                session.note(f"{counted(state.counts['job'] - jobs, 'new job')} copied")
            time.sleep(_PAUSE)
    except KeyboardInterrupt:
        session.note("stopped; the same command follows the old store again")


def export_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota export``."""
    parser.add_argument("file", metavar="FILE", nargs="?", default="-", help="default: the standard output")
    parser.epilog = "The store hands out no jobs meanwhile."


def export(arguments: argparse.Namespace, session: Session) -> None:
    """Write a store to a file."""
    # Otherwise SIGTERM would end the process without letting the store go on.
    signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    engine = session.open()._core.engine
    with _open(arguments.file, "w", sys.stdout) as file, Progress(session) as progress:
        state = moving_files.export(engine, file.write, progress)
    if arguments.file != "-":
        session.answer({"exported": state.counts}, f"wrote {_summary(state.counts)} to {arguments.file}")


def import_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota import``."""
    parser.add_argument("file", metavar="FILE", nargs="?", default="-", help="default: the standard input")
    parser.epilog = "An import that was interrupted goes on if you repeat it."


def import_(arguments: argparse.Namespace, session: Session) -> None:
    """Read a file of ``rota export`` into an empty store."""
    with _open(arguments.file, "r", sys.stdin) as file, Progress(session) as progress:
        # Find out first whether all lines are right, so that a wrong one changes nothing.
        for _ in moving_files.parse(file):
            pass
        file.seek(0)
        engine = session.open(create_schema=True)._core.engine
        earlier = _read_counts(engine)
        state = moving_files.load(engine, file, progress)
    imported = _without(state.counts, earlier)
    text = f"stored {_summary(imported)} in {session.shown_url}{_describe_earlier(earlier)}"
    session.answer({"imported": imported, "earlier": earlier}, text)


@contextmanager
def _open(name: str, mode: str, stream: Any) -> Iterator[Any]:
    if name == "-":
        stream.reconfigure(encoding="utf-8", errors="replace")
        if mode == "w" or stream.seekable():
            yield stream
            return
        # The caller reads the lines twice.
        with TemporaryFile("w+", encoding="utf-8") as file:
            copyfileobj(stream, file)
            file.seek(0)
            yield file
        return
    try:
        with open(name, mode, encoding="utf-8", errors="replace") as file:
            yield file
    except OSError as error:
        raise CommandError(NOT_FOUND, f"cannot use {name!r}: {error.strerror}") from None


def _read_counts(target: Engine) -> dict[str, int]:
    """Return how many records an earlier run of the same command has stored."""
    counts: dict[str, int] = transfer.read_note(target, "from").get("counts", {})
    return counts


def _without(counts: dict[str, int], earlier: dict[str, int]) -> dict[str, int]:
    return {kind: count - earlier.get(kind, 0) for kind, count in counts.items()}


def _summary(counts: dict[str, int]) -> str:
    shown = [(kind, counts.get(kind, 0)) for kind in ("job", "schedule")]
    return " and ".join(f"{count:,} {kind}{'s' * (count > 1)}" for kind, count in shown if count) or "no jobs"


def _describe_earlier(earlier: dict[str, int]) -> str:
    return f"; an earlier run has stored {_summary(earlier)}" if any(earlier.values()) else ""


class Progress:
    """Says on stderr how far a move is, and for whom it waits."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._shows = sys.stderr.isatty()
        self._next_line = self._next_note = 0.0
        self.has_begun = False

    def __enter__(self) -> Progress:
        return self

    def __exit__(self, *error: object) -> None:
        self._clear()

    def __call__(self, state: State, held: Sequence[HeldJob] | None) -> None:
        self.has_begun = True
        now = time.monotonic()
        if held or held is None:
            if now >= self._next_note:
                self._next_note = now + _WAITING_INTERVAL
                self._clear()
                self._session.note(f"waiting for {self._find_obstacle(held)}")
        elif self._shows and now >= self._next_line:
            self._next_line = now + _INTERVAL
            print(f"\r{state.counts.get('job', 0):,} jobs\x1b[K", end="", file=sys.stderr, flush=True)

    def _find_obstacle(self, held: Sequence[HeldJob] | None) -> str:
        if held is None:
            return "transactions that are open in the old database"
        first = min(held, key=lambda job: job.until)
        until = time_text(seconds(first.until), self._session.now)
        others = " and others" if len(held) > 1 else ""
        held_job = f"job {first.id} of queue {first.queue!r}{others}"
        return f"worker {first.worker_id}, which has {held_job}, until {until} or longer"

    def _clear(self) -> None:
        if self._shows:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
