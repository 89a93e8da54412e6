"""What all handles of one opened store share."""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from typing import Any, NamedTuple, NoReturn, Protocol

from rota.core import units, validation
from rota.core.clock import Clock, SteeredClock, microseconds_of
from rota.core.codecs import Codec
from rota.engines import open_engine
from rota.engines.protocol import Engine
from rota.errors import StoreClosed

DEFAULT_URL = "sqlite:///rota.db"
_RELATIVE = re.compile(r"(?i)\s*sqlite:///(?!/|:memory:)")


class StoreUrl:
    """The URL of a store, which names the same file when the program has changed its folder.

    Without ``url``, it is that of the environment when it is read.
    """

    def __init__(self, url: str | None) -> None:
        self._url = url
        self._folder = _current_folder()

    @property
    def here(self) -> str:
        """The URL as it was given, or with the full path if it was given in another folder."""
        url = self._url or os.environ.get("ROTA_URL") or DEFAULT_URL
        if self._folder in (None, _current_folder()):
            return url
        return _RELATIVE.sub(lambda start: f"{start[0]}{self._folder}/", url, count=1)


def _current_folder() -> str | None:
    try:
        return os.getcwd()
    except OSError:
        # It was deleted.
        return None


class Random(Protocol):
    """The source of random numbers for the backoff (Q8), such as ``random.Random``."""

    def random(self) -> float: ...


class OutboxHandler(NamedTuple):
    """The function of an outbox, which the workers of this store call (X5)."""

    deliver: Callable[[Any], object]
    """Gets each payload. May be a coroutine function."""
    codec: Codec | None


class Core:
    """An engine with the settings of one ``open`` call."""

    def __init__(
        self,
        url: str | None,
        clock: Clock | None,
        codec: Codec | None,
        rng: Random | None,
        max_payload_bytes: int,
        engine_options: dict[str, Any],
    ) -> None:
        if rng is not None and not callable(getattr(rng, "random", None)):
            raise TypeError(f"rng must have a random() method, like random.Random, got {rng!r}")
        self.max_payload_bytes = units.integer(max_payload_bytes, "max_payload_bytes", 1)
        self.codec = check_codec(codec)
        self.rng = rng or _module_rng()
        # ``isinstance`` with a protocol imports ``inspect`` from Python 3.12 on, so it is left out where it can be.
        self.steered = clock if clock is not None and isinstance(clock, SteeredClock) else None
        self.closed = False
        self.outboxes: dict[str, OutboxHandler] = {}
        self._worker = (0, "")
        now = None if clock is None else microseconds_of(clock)
        self._url, self._engine_options = StoreUrl(StoreUrl(url).here), engine_options
        self.engine: Engine = open_engine(*self.address, now)
        self.notifier = self.engine.notifier
        if self.steered is not None:
            self.steered.subscribe(self.notifier.wake_all)

    @property
    def address(self) -> tuple[str, dict[str, Any]]:
        """What another process in this folder needs to open the same store. The URL may contain a password."""
        return self._url.here, self._engine_options

    def address_elsewhere(self) -> tuple[str, dict[str, Any]]:
        """Return the same for a process that may be in another folder, because the program has changed its own."""
        (url, options), (kind, _, path) = self.address, self.engine.place.partition(":")
        # A URL cannot name a path with a question mark.
        if kind == "sqlite" and "?" not in path:
            url = "".join([f"sqlite:///{path}", *url.partition("?")[1:]])
        return url, options

    def __reduce__(self) -> NoReturn:
        """Refuse to be copied, or sent to another process, with all handles of the store."""
        raise TypeError(
            f"the connections of {self.engine.url} cannot be copied or pickled: open the store again where you "
            "need it, and pass the ids of jobs"
        )

    def check_open(self) -> None:
        """Raise ``StoreClosed`` after ``close``."""
        if self.closed:
            raise StoreClosed(f"the store {self.engine.url} is closed: open it again")

    def worker_id(self) -> str:
        """Return the worker id of claims that name none. A forked process has another one."""
        pid = os.getpid()
        if self._worker[0] != pid:
            self._worker = (pid, validation.new_worker_id())
        return self._worker[1]

    def command(self, *words: object) -> str | None:
        """Return a command line for this store, or ``None`` if no command can open it."""
        import shlex

        return None if self.engine.url.startswith("memory:") else shlex.join(["rota", *map(str, words)])

    def close(self) -> None:
        """Close the engine. Waiting calls raise ``StoreClosed`` (X8)."""
        if not self.closed:
            self.closed = True
            self.notifier.wake_all()
            self.engine.close()


def check_codec(codec: Codec | None) -> Codec | None:
    """Return the codec. Raises ``TypeError`` for anything without ``encode`` and ``decode``, and for a class."""
    if codec is not None and (isinstance(codec, type) or not isinstance(codec, Codec)):
        raise TypeError(f"codec must be an object with encode(obj) -> str and decode(str) -> obj, got {codec!r}")
    return codec


def _module_rng() -> Random:
    # A forked child seeds the generator of the module anew, but not one that is created here.
    import random

    return random
