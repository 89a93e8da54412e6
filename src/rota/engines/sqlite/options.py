"""The options of queues (L9)."""

from __future__ import annotations

import json
from typing import Any

from rota.core import rules
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import limits
from rota.engines.sqlite.lines import Handle, Line, named_options, read_line
from rota.engines.sqlite.places import change_limit

FIND = Statement("SELECT id, options, value FROM rota_queues CROSS JOIN rota_counter WHERE name = ?")
ADD = Statement("INSERT OR IGNORE INTO rota_queues (name, options) VALUES (?, '{}')", False)
STORE = Statement("UPDATE rota_queues SET options = ? WHERE id = ?", False)
HAS_LIVE_JOBS = Statement(
    """SELECT EXISTS (SELECT 1 FROM rota_jobs WHERE turn IS NOT NULL AND queue = ?1)
        OR EXISTS (SELECT 1 FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = ?1)
        OR EXISTS (SELECT 1 FROM rota_jobs WHERE expires_at IS NOT NULL AND queue = ?1)
        OR EXISTS (SELECT 1 FROM rota_groups AS g JOIN rota_jobs ON group_number = g.id WHERE g.queue = ?1)"""
)


def find_line(handle: Handle) -> Steps[Line | None]:
    """Return the line of a queue without writing, or ``None`` if nothing is stored."""
    for number, text, _ in (yield FIND, (handle.name,)):
        return read_line(number, text)
    return None


def open_line(now: int, handle: Handle) -> Steps[Line]:
    """Return the line of a queue. Store the queue, and the options that the handle names, if they are new."""
    line, _ = yield from open_line_and_counter(now, handle)
    return line


def open_line_and_counter(now: int, handle: Handle) -> Steps[tuple[Line, int]]:
    """Return the line of a queue like ``open_line``, and the last number that was given to a job or a claim."""
    for number, text, counter in (yield FIND, (handle.name,)):
        line = handle.line(number, text)
        if line is not None:
            return line, counter
    yield from _agree(now, handle)
    return (yield from open_line_and_counter(now, handle))


def _agree(now: int, handle: Handle) -> Steps[None]:
    """Store what is new, and let the handle know the line."""
    yield ADD, (handle.name,)
    ((number, text, _),) = yield FIND, (handle.name,)
    stored = json.loads(text)
    named = handle.named
    if handle.known is not None:
        # The handle has stored its options before. Another value comes from ``configure``, and counts for this handle,
        # too. If the option is missing, the transaction that stored it was rolled back.
        named = {option: value for option, value in named.items() if option not in stored}
    rules.merge_options(handle.name, named_options(text), named)
    line = yield from _change(now, handle, (number, text), stored | named)
    ((_, text, _),) = yield FIND, (handle.name,)
    handle.known = number, text, line


def configure(now: int, handle: Handle, changes: dict[str, Any]) -> Steps[None]:
    """Change options of a queue. ``None`` means the default. It is stored, because other handles may name a value."""
    yield from open_line(now, handle)
    ((number, text, _),) = yield FIND, (handle.name,)
    yield from _change(now, handle, (number, text), json.loads(text) | changes)


def _change(now: int, handle: Handle, row: tuple[int, str], wanted: dict[str, Any]) -> Steps[Line]:
    """Replace the options of a queue, and let its groups follow them."""
    before, text = read_line(*row), json.dumps(wanted, sort_keys=True)
    line = read_line(before.queue, text)
    refusal = rules.find_refusal(handle.name, json.loads(row[1]), wanted)
    if refusal is not None and (yield HAS_LIVE_JOBS, (line.queue,))[0][0]:
        raise refusal
    yield from limits.check_known(handle.name, line)
    if line != before or text != row[1]:
        yield STORE, (text, line.queue)
        if line.limits or line.group_rate != before.group_rate:
            yield from limits.follow_options(now, line)
    if line.limit != before.limit:
        yield from change_limit(now, line)
    return line
