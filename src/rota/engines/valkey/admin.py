"""Changes that people make to the jobs and to the line (L7, L9, Q10)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from rota.core import rules
from rota.core.models import JobFilter, QueueOptions
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.jobs import to_id
from rota.engines.valkey.limits import gap_and_burst
from rota.engines.valkey.partitions import GET, key_prefix, list_prefixes
from rota.engines.valkey.queries import write_filter

NAMES = Statement("SMEMBERS")
IS_USED = Statement("is_used")
ADD_NAME = Statement("SADD")
STORE_OPTIONS = Statement("store_options")
ARRANGE_GROUPS = Statement("arrange_groups")
CANCEL = Statement("cancel")
RUN_NOW = Statement("run_now")
PAUSE = Statement("pause")
RESUME = Statement("resume")
PURGE = Statement("purge")

QUEUES = "rota:{store}:queues"
"""The names of all queues. On a cluster it lies elsewhere, so it is written before the queue and may name too many."""
WHOLE_QUEUE = ""
"""The whole queue among the suspensions. No group has this name, because names are not empty (P4)."""

_NO_LIMIT = 2**32 - 1


def list_queues(now: int | None) -> Steps[list[str]]:
    """Return the names of the queues that have jobs, options or a suspension, in order."""
    found = []
    for name in sorted(name.decode() for name in (yield NAMES, (QUEUES,))):
        if (yield IS_USED, (key_prefix(name), now)):
            found.append(name)
    return found


def cancel(now: int | None, prefix: str, job_id: int) -> Steps[bool]:
    return bool((yield CANCEL, (prefix, now, to_id(job_id))))


def run_now(now: int | None, prefix: str, job_id: int) -> Steps[bool]:
    return bool((yield RUN_NOW, (prefix, now, to_id(job_id))))


def purge(now: int | None, prefix: str, selected: JobFilter) -> Steps[int]:
    """Delete in rounds. Jobs that come meanwhile stay, such as the callback of a batch that ends here."""
    purged, last = 0, to_id(0)
    while last:
        last, count, newest = yield PURGE, (prefix, now, *write_filter(selected), last)
        purged += count
        selected = selected._replace(last=selected.last or int(newest))
    return purged


def pause(now: int | None, prefix: str, group: str | None, reason: str | None, until: int | None) -> Steps[bool | None]:
    """Return whether it was not paused, or ``None`` if there is no queue."""
    values = group or WHOLE_QUEUE, int(reason is not None), reason, until
    changed: int | None = yield PAUSE, (prefix, now, *values)
    return None if changed is None else bool(changed)


def resume(now: int | None, prefix: str, group: str | None) -> Steps[bool]:
    return bool((yield RESUME, (prefix, now, group or WHOLE_QUEUE)))


# -- Options -----------------------------------------------------------------------------------------------------------


def store_options(now: int | None, queue: str, given: dict[str, Any]) -> Steps[list[str]]:
    """Create the queue, and store the options that a handle names. Returns the prefixes of its partitions.

    Raises ``ValueError`` if others are stored (L9).
    """
    return (yield from _change_options(now, queue, lambda stored: rules.merge_options(queue, stored, given)))


def configure(now: int | None, queue: str, changes: dict[str, Any]) -> Steps[list[str]]:
    """Change options, where ``None`` means the default."""
    return (
        yield from _change_options(
            now,
            queue,
            lambda stored: {name: value for name, value in (stored | changes).items() if value is not None},
        )
    )


def _change_options(
    now: int | None, queue: str, change: Callable[[dict[str, Any]], dict[str, Any]]
) -> Steps[list[str]]:
    """Write the options, also to each partition. The first place decides if several callers change them."""
    first = key_prefix(queue)
    while True:
        before = yield GET, (f"{first}options",)
        stored = json.loads(before or "{}")
        wanted = change(stored)
        options = rules.resolve_options(wanted)
        if before is not None:
            _check_partitions(queue, rules.resolve_options(stored), options)
        if (before is None or wanted != stored) and not (
            yield from _write_options(now, first, queue, before, stored, wanted)
        ):
            continue
        prefixes = list_prefixes(queue, options.partitions)
        if prefixes == [first]:
            return prefixes
        for prefix in prefixes:
            before = yield GET, (f"{prefix}options",)
            stored = json.loads(before or "{}")
            if (before is None or wanted != stored) and not (
                yield from _write_options(now, prefix, queue, before, stored, wanted)
            ):
                break
        else:
            if json.loads((yield GET, (f"{first}options",)) or "{}") == wanted:
                return prefixes


def _check_partitions(queue: str, stored: QueueOptions, wanted: QueueOptions) -> None:
    """Refuse what would need all partitions to be empty at the same moment."""
    if wanted.partitions != stored.partitions:
        raise ValueError(
            f"queue {queue!r} has partitions={stored.partitions}, which cannot become {wanted.partitions}: other "
            "processes use them, so let a queue with another name take the new jobs"
        )
    if stored.partitions > 1 and wanted.ordered != stored.ordered:
        raise ValueError(
            f"queue {queue!r} has ordered={stored.ordered} and partitions={stored.partitions}: with partitions, this "
            "cannot change"
        )


def _write_options(
    now: int | None, prefix: str, queue: str, before: bytes | None, stored: dict[str, Any], wanted: dict[str, Any]
) -> Steps[bool]:
    """Return whether the stored options were still the expected ones."""
    options = rules.resolve_options(wanted)
    refusal = rules.find_refusal(queue, stored, wanted)
    if before is None:
        yield ADD_NAME, (QUEUES, queue)
    # fmt: off
    answer = yield STORE_OPTIONS, (
        prefix, now, before, json.dumps(wanted, sort_keys=True), int(refusal is not None), *_numbers(options),
        *options.limits,
    )
    # fmt: on
    if answer == b"has jobs" and refusal is not None:
        raise refusal
    if answer.startswith(b"unknown "):
        raise rules.unknown_limit(queue, [answer.removeprefix(b"unknown ").decode()])
    if answer == b"stored" and before is not None:
        position = b""
        while position != b"0":
            position = yield ARRANGE_GROUPS, (prefix, now, position or b"0")
    return bool(answer == b"stored")


def _numbers(options: QueueOptions) -> tuple[int, ...]:
    """Return the options as the functions store them."""
    mode = 2 if options.transport else int(options.ordered)
    # fmt: off
    return (
        options.max_running_per_group or _NO_LIMIT, mode, int(options.on_dead == "pause"), options.max_running or 0,
        *gap_and_burst(options.rate), *gap_and_burst(options.rate_per_group),
    )
    # fmt: on
