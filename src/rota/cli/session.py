"""The store that a command works on, and how the command answers."""

from __future__ import annotations

import argparse
import os
import shlex
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from difflib import get_close_matches
from itertools import islice
from typing import TYPE_CHECKING, Any, TypeVar

from rota.cli.exits import FAILED, NOT_FOUND, USAGE, CommandError
from rota.cli.output import escape, print_json, print_table
from rota.client.session import StoreUrl
from rota.core.redaction import masked, place_of
from rota.core.units import seconds
from rota.errors import EngineUnavailable, RotaError

if TYPE_CHECKING:
    from rota import App, Queue, Store
    from rota.engines.protocol import Engine

T = TypeVar("T")
_PAGE = 200


def read_all(read: Callable[..., list[T]], after: Any = None, key: str = "id") -> Iterator[T]:
    """Yield everything that a method of a queue returns in pages."""
    while page := read(limit=_PAGE, after=after):
        yield from page
        after = getattr(page[-1], key)


class Session:
    """One run of a command."""

    def __init__(self, url: str | None, *, json: bool = False, words: Sequence[str] = ()) -> None:
        self._url = StoreUrl(url)
        self.json = json
        self._words = words
        self.options: dict[str, Any] = {}
        self._store: Store | None = None

    # -- The store -----------------------------------------------------------------------------------------------------

    @property
    def url(self) -> str:
        """The URL of the store. The module of an app may change the folder when it is imported."""
        return str(self._url.resolve())

    @url.setter
    def url(self, url: str) -> None:
        self._url = StoreUrl(url)

    def use_app(self, target: str) -> None:
        """Work on the store of an app."""
        from rota.cli.apps import load

        self.url, self.options = load(target)._registry.binding.address

    def open(self, *, create: bool = False, create_schema: bool = False, migrate: bool | None = None) -> Store:
        """Open the store. Only commands that store something may ``create`` a missing SQLite file.

        Those that fill a new store may also ``create_schema`` in an empty database.
        """
        import rota

        if self.url.startswith("memory:"):
            raise CommandError(
                USAGE, f"{self.url} exists only inside one process, so a command cannot use it: name another --url"
            )
        if self._store is None:
            options: dict[str, Any] = self.options | {
                "create": create_schema or (None if create else False),
                "migrate": migrate,
            }
            self._store = rota.open(self.url, **options)
        return self._store

    def open_app(self) -> App:
        """Return an app that opens the store, and opens it again after its SQLite file was created or replaced."""
        from rota.app import App
        from rota.tasks.binding import Binding

        try:
            self.open().close()
            self.note(f"showing {place_of(self.url)}")
        except EngineUnavailable as error:
            if not isinstance(error.__cause__, FileNotFoundError):
                raise
            self.note(str(error))
        app = App()
        app._registry.binding = Binding(self.url, **self.options | {"create": False})
        return app

    def check_queue(self, name: str, advice: str = "") -> None:
        """Refuse a name that no job, option or worker has. With a typo in it, the other queue would go on as before."""
        store = self.open()
        names = {*store.queues(), *(name for worker in store.workers() for name in worker.queues)}
        if name not in names:
            similar = get_close_matches(name, names, 1)
            advice = f"Did you mean {similar[0]!r}? {advice}" if similar else advice
            raise CommandError(NOT_FOUND, f"there is no queue {name!r}. {advice}".rstrip(" "))

    def queue(self, name: str) -> Queue:
        """Return a queue. If it is empty, say which ones are not, because the name may be wrong."""
        store = self.open()
        queue, names = store.queue(name), store.queues()
        if name not in names:
            others = ", ".join(names[:10]) + ", …" * (len(names) > 10)
            self.note(f"queue {name!r} is empty" + (f"; {self.shown_url} has the queues {others}" if others else ""))
        return queue

    def queues(self, names: Sequence[str]) -> list[Queue]:
        """Return the queues with these names, or else all queues."""
        store = self.open()
        return [self.queue(name) for name in names] or [store.queue(name) for name in store.queues()]

    @property
    def engine(self) -> Engine:
        """The opened engine, for what stores do not offer: its clock and facts about it."""
        return self.open().session.engine

    @property
    def now(self) -> float:
        """The time of the store in POSIX seconds."""
        return seconds(self.engine.now())

    @property
    def shown_url(self) -> str:
        """The URL without a password."""
        return masked(self.url)

    def close(self) -> None:
        """Close the store if it was opened."""
        if self._store is not None:
            self._store.close()

    # -- Answers -------------------------------------------------------------------------------------------------------

    def answer(self, document: Any, text: str) -> None:
        """Print a result: the document as JSON, or the text."""
        if self.json:
            print_json(document)
        else:
            print(escape(text))

    def answer_change(self, document: Any, text: str, *, queue: str | None = None, ids: Iterable[int] = ()) -> None:
        """Print the result of a change, and log it. If the document is false, nothing has changed."""
        self.answer(document, text)
        if document:
            self.log_change(text, queue=queue, ids=ids)

    def log_change(self, outcome: str | None = None, *, queue: str | None = None, ids: Iterable[int] = ()) -> None:
        """Store the command line for ``rota log``. If that fails, the change has succeeded nevertheless."""
        command = shlex.join(["rota", *_without_store(self._words)])
        try:
            self.open().log_action(who(), command, queue=queue, outcome=outcome, ids=ids)
        except RotaError as error:
            self.note(f"`rota log` will not show this: {error}")

    def answer_list(
        self,
        records: Iterable[T],
        columns: Mapping[str, Callable[[T], Any]],
        empty: str,
        *,
        limit: int | None = None,
        key: str = "id",
    ) -> list[T]:
        """Print records as JSON or as a table, and return them. ``key`` names the field that ``--after`` takes."""
        found = list(records if limit is None else islice(records, limit + 1))
        shown = found[:limit]
        if self.json:
            print_json(shown)
        elif shown:
            print_table(list(columns), [[value(one) for value in columns.values()] for one in shown])
        else:
            print(f"({escape(empty)})")
        if len(found) > len(shown):
            self.note(f"there are more: add --after {shlex.quote(str(getattr(shown[-1], key)))}")
        return shown

    def note(self, text: str) -> None:
        """Print a line on stderr that is not part of the result. The command goes on if the disk of a log is full."""
        with suppress(OSError):
            print(f"rota: {escape(text)}", file=sys.stderr, flush=True)

    def advise(self, *lines: str) -> None:
        """Print what the user may do next, unless a program reads the output."""
        if not self.json and sys.stdout.isatty():
            print("", *map(escape, lines), sep="\n")

    def confirm(self, action: str, arguments: argparse.Namespace) -> None:
        """Return if the user agrees to an action or has given ``--yes``."""
        if arguments.yes:
            return
        if not sys.stdin.isatty():
            raise CommandError(USAGE, f"cannot ask for confirmation without a terminal: add --yes to {action}")
        print(escape(f"{action} in {self.shown_url}? [y/N] "), end="", file=sys.stderr, flush=True)
        if sys.stdin.readline().strip().lower() not in ("y", "yes"):
            raise CommandError(FAILED, "not confirmed, so nothing was changed")


def _without_store(words: Sequence[str]) -> Iterator[str]:
    """Yield the words of a command line without the options that name the store. A URL may contain a password."""
    rest = iter(words)
    for word in rest:
        if word in ("--url", "--app"):
            next(rest, None)
        elif not word.startswith(("--url=", "--app=")):
            yield word


def who() -> str:
    """Return who uses this machine now, for the log."""
    import getpass
    import socket

    try:
        user = getpass.getuser()
    except (KeyError, OSError):
        # In a container, the user may have no name.
        user = str(os.getuid())
    return f"{user}@{socket.gethostname()}"
