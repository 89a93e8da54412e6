"""A job's output: the entries that it emits, and its log lines.

Output is stored in numbered chunks beside the job's checkpoints, and so shares their retention and dump:

| Name        | Value                                                    |
|-------------|----------------------------------------------------------|
| `~output`   | The `Head`                                               |
| `~output:N` | `[run, entries, log lines]`, in the store's codec        |

Only the holder of the lease can write, so the worker numbers the chunks itself. A chunk never changes and the head only
grows, which makes it harmless to repeat or reorder writes.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any, NamedTuple

from rota.errors import PayloadError, PayloadTooLarge
from rota.model.rows import Claim, OutputRow
from rota.model.rules import OUTPUT_PREFIX
from rota.serialization import tags
from rota.serialization.budget import Budget
from rota.serialization.codecs import JSON, Codec, to_strict_json, to_text

HEAD = f"{OUTPUT_PREFIX}output"
MAX_BYTES = 1024 * 1024
"""The limit for a job's entries, and separately for its log."""
ENTRY_OVERHEAD = 16
"""Bytes charged for each entry or line, which bounds their number."""
IDS_PER_CHUNK = 100_000
TRUNCATED = f"[The log is truncated at {MAX_BYTES >> 20} MiB.]"
_EMITTED_TYPES = "JSON data, datetime, date, time, UUID, Decimal, bytes, tuple"


class Head(NamedTuple):
    """The totals of a job's stored output."""

    chunks: int = 0
    run: int = 0
    entry_bytes: int = 0
    log_bytes: int = 0

    def encode(self) -> str:
        """Return a text that sorts by the number of chunks."""
        return " ".join(f"{number:09}" for number in self)

    @classmethod
    def decode(cls, text: str | None) -> Head:
        """Undo `encode`. `None` means that nothing is stored."""
        return cls(*map(int, (text or "").split()))


class Remainder(NamedTuple):
    """The state of an `Output` whose entries are stored."""

    is_resumed: bool = False
    head: Head = Head(run=1)
    lines: Sequence[str] = ()
    unsaved: Sequence[OutputRow] = ()


def chunk_name(number: int) -> str:
    """Return the name of a chunk. They are numbered from 0."""
    return f"{HEAD}:{number}"


class Output:
    """What one run of a job has emitted and logged, until it is known to be stored. Thread-safe.

    Attributes:
        is_resumed: Whether `resume` has been called, which must precede `unsaved_rows`.
        error: Why entries had to be dropped. The job must not succeed with an incomplete stream.
    """

    def __init__(self, claim: Claim, codec: Codec, remainder: Remainder | None = None) -> None:
        remainder = remainder or Remainder()
        self.is_resumed = remainder.is_resumed
        self.error: BaseException | None = None
        self.claim = claim
        self._codec = codec
        self._lock = threading.Lock()
        self._seal_lock = threading.Lock()
        self._head = remainder.head
        """The totals, including the buffers."""
        self._entries: list[str] = []
        self._lines = list(remainder.lines)
        self._unsaved = list(remainder.unsaved)
        self._last_with_entries: OutputRow | None = None

    @property
    def has_unsaved(self) -> bool:
        """Whether anything is not known to be stored."""
        return bool(self._entries or self._lines or self._unsaved)

    @property
    def has_unsaved_entries(self) -> bool:
        """Whether the stream is incomplete. Unlike log lines, that is a reason to delay or fail a job."""
        return bool(self._entries) or self._last_with_entries in self._unsaved

    def tolerate_lost_lines(self) -> AbstractContextManager[None]:
        """Return a context manager that suppresses the errors of a flush, if only log lines are at stake."""
        return nullcontext() if self.has_unsaved_entries else suppress(Exception)

    def emit(self, value: Any) -> None:
        """Buffer a copy of a value that needs no annotation, or raise `PayloadError`."""
        try:
            tags.check_size(value, lambda: Budget(MAX_BYTES))
            text = to_strict_json(tags.tag(value), "emitted value", _EMITTED_TYPES)
        except PayloadTooLarge:
            raise _too_large(f"more than {MAX_BYTES}") from None
        except RecursionError:
            raise PayloadError("the value contains itself, or is nested too deeply") from None
        with self._lock:
            size = self._head.entry_bytes + len(text.encode()) + ENTRY_OVERHEAD
            if size > MAX_BYTES:
                raise _too_large(size)
            self._entries.append(text)
            self._head = self._head._replace(entry_bytes=size)

    def log(self, line: str) -> None:
        """Buffer a log line. The one that exceeds the limit is replaced by a marker, and later ones are dropped."""
        with self._lock:
            if self._head.log_bytes <= MAX_BYTES:
                size = self._head.log_bytes + len(line.encode()) + ENTRY_OVERHEAD
                self._lines.append(line if size <= MAX_BYTES else TRUNCATED)
                self._head = self._head._replace(log_bytes=size)

    def resume(self, stored: Head) -> None:
        """Continue after the output of earlier runs, which counts towards the limits."""
        with self._lock:
            if self.is_resumed:
                return
            entry_bytes = stored.entry_bytes + self._head.entry_bytes
            log_bytes = stored.log_bytes + self._head.log_bytes
            if self._entries and entry_bytes > MAX_BYTES:
                self._entries, self.error = [], _too_large(entry_bytes)
            if self._lines and log_bytes > MAX_BYTES:
                self._lines = [TRUNCATED] if stored.log_bytes <= MAX_BYTES else []
            self._head = Head(stored.chunks, stored.run + 1, entry_bytes, log_bytes)
            self.is_resumed = True

    def unsaved_rows(self) -> list[OutputRow]:
        """Seal the buffers as a chunk, and return every row that is not known to be stored."""
        with self._seal_lock:
            self._seal()
        with self._lock:
            return [*self._unsaved, OutputRow(self.claim, HEAD, self._head.encode())] if self._unsaved else []

    def record_saved(self, rows: list[OutputRow]) -> None:
        """Forget rows that are committed."""
        with self._lock:
            self._unsaved = [row for row in self._unsaved if row not in rows]

    def hand_over(self) -> Remainder:
        """Remove the log lines that are still unsaved, so that another process can store them."""
        with self._seal_lock, self._lock:
            remainder = Remainder(self.is_resumed, self._head, self._lines, self._unsaved)
            self._lines, self._unsaved = [], []
        return remainder

    def _seal(self) -> None:
        entries, lines = self._entries.copy(), self._lines.copy()
        if not entries and not lines:
            return
        # The codec runs without the lock, since it may be slow or log. If it raises, the buffers are kept.
        text = to_text(self._codec, [self._head.run, list(map(JSON.decode, entries)), lines], 16 * MAX_BYTES)
        with self._lock:
            self._unsaved.append(OutputRow(self.claim, chunk_name(self._head.chunks), text))
            if entries:
                self._last_with_entries = self._unsaved[-1]
            del self._entries[: len(entries)], self._lines[: len(lines)]
            self._head = self._head._replace(chunks=self._head.chunks + 1)


def _too_large(size: int | str) -> PayloadTooLarge:
    return PayloadTooLarge(
        f"the job's stream would have {size} bytes over all its attempts, but the limit is {MAX_BYTES}: emit "
        "references to large data"
    )
