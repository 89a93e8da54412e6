"""The decisions of the contract as pure functions. The time and random numbers are arguments.

Engines call these functions. Where SQL has to repeat a rule, it takes its constants and reasons from this module, and
CONTRIBUTING.md lists the place.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from itertools import groupby
from typing import Any, get_args

from rota.core import rates
from rota._legacy.models import (
    JobOptions,
    JobRow,
    LimitRow,
    MetricRow,
    NextDue,
    Pause,
    QueueOptions,
    Reason,
    Settlement,
    State,
)
from rota.core.rates import Rate
from rota.core.units import LIMIT, MICROSECONDS

FAILED: Reason = "failed"
EXPIRED: Reason = "expired"
MAX_ATTEMPTS: Reason = "max attempts exceeded"

# The reason that engines note with on_dead="pause" (L6).
DIED = re.compile(r"job (\d+) died: ")
# The reason of a suspension that a job has asked for (R4).
PAUSED = "job {} asked for it"
NO_SUCH_JOB = "the queue has no such job: it has ended, or it was never enqueued"

MAX_BACKOFF = 3_600 * MICROSECONDS
MAX_ERROR_BYTES = 64 * 1024
MAX_FAILURES = 5
# An operation cleans at most this many jobs in one transaction (C8).
CLEANUP_LIMIT = 1_000
# ``stats`` counts up to this many jobs of each state (Q14).
COUNT_LIMIT = 10_000
# ``failures`` looks at this many causes, and shows how many jobs died in each of the last minutes. If a cause has more
# jobs than were counted, it counts up to this many in each minute (D2).
CAUSE_LIMIT = 1_000
SHOWN_MINUTES = 60
MINUTE_COUNT_LIMIT = COUNT_LIMIT // SHOWN_MINUTES
# ``groups`` counts up to this many jobs of each group, and finds the oldest one and the highest priority among them.
GROUP_COUNT_LIMIT = 1_000
# A batch is forgotten so long after its callback was enqueued or cancelled (B3).
BATCH_RETENTION = 7 * 86_400 * MICROSECONDS
# Where settlements may leave the end of a batch undecided, a worker looks at it again after this time (B2).
BATCH_CHECK_INTERVAL = MICROSECONDS // 2
# Elsewhere it only forgets old ones.
BATCH_CLEANUP_INTERVAL = 3_600 * MICROSECONDS

MINUTE = 60 * MICROSECONDS
# A worker that has not been seen for longer is probably lost (W1).
LOST_AFTER = 30 * MICROSECONDS
# Tallies, backlogs and lost workers are forgotten after this time.
REPORT_RETENTION = 120 * MINUTE
MAX_AUDIT_ENTRIES = 10_000

DEFAULT_JOB_OPTIONS = JobOptions(
    visibility=300 * MICROSECONDS, max_attempts=3, backoff=5 * MICROSECONDS, keep_done=0, keep_dead=None
)
OUTBOX_JOB_OPTIONS = DEFAULT_JOB_OPTIONS._replace(visibility=60 * MICROSECONDS, max_attempts=5)
TRANSPORT_JOB_OPTIONS = DEFAULT_JOB_OPTIONS._replace(visibility=30 * MICROSECONDS, max_attempts=None)


# -- Times -----------------------------------------------------------------------------------------------------------


def ready_time(now: int, delay: int | None, run_at: int | None) -> int:
    """Return when a new job becomes ready (Q2). ``delay`` takes precedence over ``run_at``."""
    if delay is not None:
        return now + delay
    return now if run_at is None else run_at


def is_expired(expires_at: int | None, now: int) -> bool:
    """Return whether a job may no longer be handed out (Q3). It expires at exactly ``expires_at``."""
    return expires_at is not None and expires_at <= now


def is_live(job: JobRow, now: int) -> bool:
    """Return whether a job is pending or processing. One that has expired counts as ended, swept or not."""
    return job.state in ("pending", "processing") and not is_expired(job.expires_at, now)


def is_lease_expired(claim_expires_at: int, now: int) -> bool:
    """Return whether a claim has ended by itself (Q6). At exactly its deadline it is still valid."""
    return claim_expires_at < now


def is_exhausted(attempts: int, max_attempts: int | None) -> bool:
    """Return whether a job may not be claimed again (Q5)."""
    return max_attempts is not None and attempts >= max_attempts


def backoff(base: int, attempts: int, random: float) -> int:
    """Return the pause in microseconds before the next attempt (Q8). ``random`` is in ``[0, 1)``."""
    # More than 32 doublings of a microsecond exceed the maximum, so the exponent can be limited.
    full = min(base << min(max(attempts - 1, 0), 32), MAX_BACKOFF)
    return full - round(full * (1.0 - random) / 2)


def spread(start: int, rate: Rate | None, first: int, count: int) -> list[int]:
    """Return when redriven jobs become ready, from number ``first`` on, or nothing if that is now (D3)."""
    if rate is None:
        return []
    period = round(rate.per * MICROSECONDS)
    return [min(start + number * period // rate.count, LIMIT) for number in range(first, first + count)]


# -- Options of the line (L9) ----------------------------------------------------------------------------------------

# These options decide where jobs stand in the line, so they cannot change while jobs are there.
_ONLY_WHILE_EMPTY = ("ordered", "transport")

# How many partitions a queue can have: ids leave room for their numbers.
MAX_PARTITIONS = 16


def merge_options(queue: str, stored: dict[str, Any], given: dict[str, Any]) -> dict[str, Any]:
    """Return the stored options together with those that a handle names.

    Both dicts contain only options that were named. Raises ``ValueError`` if the two disagree.
    """
    for option, value in given.items():
        if option in stored and stored[option] != value:
            raise ValueError(
                f"queue {queue!r} has {option}={stored[option]!r}, but this handle has {option}={value!r}: use the "
                f"stored value, or change it with store.configure({queue!r}, {option}={value!r})"
            )
    merged = stored | given
    resolve_options(merged)
    return merged


def find_refusal(queue: str, stored: dict[str, Any], wanted: dict[str, Any]) -> ValueError | None:
    """Return the error for a queue that has jobs and whose options are to change, or ``None`` if it allows that."""
    for option in _ONLY_WHILE_EMPTY:
        value = bool(wanted.get(option))
        if value != bool(stored.get(option)):
            return ValueError(
                f"queue {queue!r} has jobs, so {option} cannot become {value}: change it while the queue is empty"
            )
    return None


# Options that partitions cannot keep, because no call looks at all of them, and what to use instead.
_WHOLE_LINE = {
    "max_running": "max_running_per_group, or one partition",
    "rate": "rate_per_group, or one partition",
    "limits": "max_running_per_group or rate_per_group, or one partition",
    "transport": "one partition",
}


def resolve_options(stored: dict[str, Any]) -> QueueOptions:
    """Return all options of a queue: those that were named, and the defaults.

    An ordered queue runs one job of a group at a time, so any other limit for groups raises ``ValueError`` (L5). So do
    options that partitions cannot keep (L12).
    """
    options = QueueOptions(**stored)
    if options.partitions > 1:
        for name, instead in _WHOLE_LINE.items():
            if getattr(options, name):
                raise ValueError(
                    f"{name} needs the whole line, but partitions={options.partitions} splits it: use {instead}"
                )
    if options.transport:
        if stored.get("ordered") is False:
            raise ValueError("a transport is always ordered, got ordered=False: use a queue with another name")
        if options.rate_per_group is not None:
            raise ValueError("a transport takes no rate_per_group: use store.queue(…, ordered=True, rate_per_group=…)")
        options = options._replace(ordered=True)
    if options.ordered:
        if options.max_running_per_group not in (None, 1):
            raise ValueError(
                f"an ordered queue runs the jobs of a group one at a time, so max_running_per_group must be 1, got "
                f"{options.max_running_per_group!r}"
            )
        options = options._replace(max_running_per_group=1)
    return options


# A page of jobs looks at so many jobs for those that no index finds.
SEARCH_LIMIT = 20_000

# -- Limits (R) --------------------------------------------------------------------------------------------------------
#
# A rate is stored as one instant: ``full_at``, when its whole burst is available again. Each start moves it on by the
# gap of the rate.

# A start may be late by up to half a gap, but no more than this, without delaying the next ones.
MAX_LATENESS = 100_000


def full_at(stored: int, rate: Rate, now: int) -> int:
    """Return from when the next start of a rate counts (R2).

    An instant beyond a full burst is left over from a slower rate, or from a clock that went back.
    """
    return max(min(stored, now + rate.burst * rate.gap), now - min(rate.gap // 2, MAX_LATENESS))


def count_starts(stored: int, rate: Rate, now: int) -> int:
    """Return how many jobs a rate allows now."""
    return (now + rate.burst * rate.gap - full_at(stored, rate, now)) // rate.gap


def next_start(stored: int, rate: Rate, now: int) -> int:
    """Return when a rate allows the next job. This may have passed."""
    return min(stored, now + rate.burst * rate.gap) - (rate.burst - 1) * rate.gap


def find_start(limits: Iterable[tuple[int, Rate | None]], now: int, since: int) -> int | None:
    """Return when these rates allow the next job, or ``None`` if they already did at ``since``.

    ``limits`` has what is stored of each, and its rate.
    """
    starts = [next_start(stored, rate, now) for stored, rate in limits if rate is not None]
    return max((start for start in starts if start > since), default=None)


def count_room(limits: Iterable[LimitRow], now: int, n: int) -> int:
    """Return how many jobs these limits allow now, at most ``n``."""
    for limit in limits:
        if limit.max_running is not None:
            n = min(n, limit.max_running - limit.running)
        if limit.rate is not None and limit.next_start_at is not None:
            n = min(n, (now - limit.next_start_at) // rates.parse(limit.rate).gap + 1)
    return max(n, 0)


def limit_keys(queue: str, options: QueueOptions) -> list[str]:
    """Return the keys under which the limits of a queue are stored, in the order in which they are locked."""
    own = [own_limit(queue)] if options.max_running is not None or options.rate is not None else []
    return sorted([*own, *map(shared_limit, options.limits)])


def own_limit(queue: str) -> str:
    """Return the key of the limit of a single queue."""
    return f"own:{queue}"


def shared_limit(name: str) -> str:
    """Return the key of a limit that several queues share."""
    return f"shared:{name}"


def limit_name(key: str) -> str | None:
    """Return the name of a shared limit, or ``None`` for that of one queue."""
    kind, _, name = key.partition(":")
    return name if kind == "shared" else None


def unknown_limit(queue: str, names: Iterable[str]) -> ValueError:
    """Return the error for a queue that shares limits which do not exist."""
    name = min(names)
    return ValueError(
        f"queue {queue!r} shares the limit {name!r}, which does not exist: define it first, with "
        f"store.limit({name!r}, max_running=10) or `rota limit {name} --max-running 10`"
    )


def next_due(
    now: int,
    due_at: int | None,
    has_ready: bool,
    group_starts_at: int | None,
    starts_at: int | None,
    ends_count: bool,
) -> NextDue:
    """Return when a queue with limits may hand out a job (R3).

    ``due_at`` is when it could without them, and ``has_ready`` whether it could now. Groups whose rate holds them back
    may still count as ready; the first of them can go on at ``group_starts_at``.

    ``starts_at`` comes from ``find_start``, and ``ends_count`` says whether a limit counts running jobs.
    """
    if has_ready and group_starts_at is not None:
        due_at = min(group_starts_at, due_at or group_starts_at)
    if starts_at is not None and (has_ready or due_at is not None):
        due_at = starts_at if has_ready or due_at is None else max(starts_at, due_at)
    return NextDue(now, due_at, ends_count)


def find_culprit(suspension: Pause | None) -> int | None:
    """Return the job because of whose death a group was paused, if this is the reason (L6)."""
    found = suspension and DIED.match(suspension.reason or "")
    return int(found[1]) if found else None


def missing_group(queue: str) -> ValueError:
    """Return the error for a job without a group in a transport (section T)."""
    return ValueError(f"queue {queue!r} is a transport, and every message of a transport has a group: pass group=")


def requested_pause(settlement: Settlement, now: int) -> tuple[str | None, int] | None:
    """Return which group, or ``None`` for the queue, a job pauses as it ends, and until when (R4)."""
    group, until = settlement.claim.group, now + (settlement.delay or 0)
    if settlement.pause is None or until <= now or (settlement.pause == "group" and group is None):
        return None
    return (group if settlement.pause == "group" else None), until


# -- Errors (D1, D4) -------------------------------------------------------------------------------------------------


def clean_error(error: str | BaseException | None, name: str = "error") -> str | None:
    """Return a text that every engine can store, at most 64 KiB long (D4). An empty text counts as no error."""
    if error is None:
        return None
    if isinstance(error, BaseException):
        text = _describe(error)
    elif isinstance(error, str):
        text = error
    else:
        raise TypeError(f"{name} must be a str, an exception or None, got {error!r}")
    # Each character is at least one byte long, so cutting first keeps the work small.
    raw = text[:MAX_ERROR_BYTES].replace("\0", "\ufffd").encode("utf-8", "surrogatepass")
    clean = raw.decode("utf-8", "replace").encode()[:MAX_ERROR_BYTES].decode("utf-8", "ignore")
    return clean or None


def _describe(error: BaseException) -> str:
    name = type(error).__name__
    try:
        message = str(error)
    except Exception:
        message = "<its message cannot be shown>"
    return f"{name}: {message}" if message else name


# A traceback and the exception at its end. In an exception group, its lines begin with a bar.
_TRACEBACK = re.compile(r"^[ |+]*(?:Exception Group )?Traceback \(most recent call last\):\n", re.MULTILINE)
_RAISED = re.compile(r"^(?: *\| )?([\w.<>]+(?::.*)?)$", re.MULTILINE)
# Where ``rota.worker.failures`` has shortened a text, and the rest of the line that was cut there.
_LEFT_OUT = re.compile(r"^\[… \d+ characters left out …\]\n.*\n", re.MULTILINE)
_FRAME = re.compile(r'File "(.+)", line (\d{1,9}), in (.+)')
# The standard library, or an installed package with its name.
_LIBRARY = re.compile(r".*[/\\](?:(?:site|dist)-packages|lib[/\\]python3[^/\\]*|Lib)[/\\][^/\\]*|<frozen")
# An exception type before its message.
_TYPE = re.compile(r"^((?:\w+\.)*[A-Z][\w.<>]*)(?:: |$)")
_QUOTED = re.compile(r"""(?<!\w)(?:'[^']*'|"[^"]*"|`[^`]*`)(?!\w)""")
_CAUSE = re.compile(r"(.+?) \((.+, .+:\d+)\)")


def split_error(error: str) -> tuple[str, str]:
    """Return the frames of a traceback and the exception that was raised last, or no frames and the text itself."""
    start = max((found.end() for found in _TRACEBACK.finditer(error)), default=None)
    rest = "" if start is None else _LEFT_OUT.sub("", error[start:], 1)
    raised = _RAISED.search(rest)
    return ("", error.strip()) if raised is None else (rest[: raised.start()], rest[raised.start(1) :])


def find_cause(error: str) -> str:
    """Return what errors with the same cause have in common, without any values (D2).

    Of a traceback, this is the type of the exception and the last place in the user's own code. Of another text, it is
    the first line without its numbers and quoted words. It has at most 300 characters, all of them printable, and at
    most 600 bytes, so that the indexes of all engines can have it beside the longest names.
    """
    return _describe_cause(error).encode()[:600].decode(errors="ignore")


def _describe_cause(error: str) -> str:
    frames, raised = split_error(error)
    line = _printable(raised.partition("\n")[0][:300])
    if place := _own_place(frames):
        return f"{line.partition(':')[0].rpartition('.')[2][:80]} ({_printable(place)})"
    kind = _TYPE.match(line)
    start = kind.end() if kind else 0
    words = _QUOTED.sub("…", line[start:]).split()
    text = " ".join("…" if any(map(str.isdigit, word)) else word for word in words)
    return (line[:start] + re.sub(r"…(?: …)+", "…", text)).strip() or FAILED


def _printable(text: str) -> str:
    return text if text.isprintable() else "".join(one if one.isprintable() else " " for one in text)


def _own_place(frames: str) -> str | None:
    """Return the last place that is in no library, or else the last one in the package in which the job began."""
    places = _FRAME.findall(frames)
    libraries = [found and found[0] for found in (_LIBRARY.match(file) for file, _, _ in places)]
    own = [place for place, library in zip(places, libraries, strict=True) if library in (None, libraries[0])]
    if not own:
        return None
    file, line, function = own[-1]
    # A comprehension or lambda, such as ``<listcomp>``, has the name of the function around it.
    function = next((name for other, _, name in reversed(own) if other == file and name[0] != "<"), function)
    # Another release may be in another folder, so only the name of a package counts.
    *folders, name = re.split(r"[/\\]", file)
    name = "/".join([*filter(str.isidentifier, folders[-1:]), name])
    return f"{function[:80]}, {name[-80:]}:{line}"


def read_cause(cause: str) -> tuple[str, str | None]:
    """Return the type of the exception, or else the text, and the place in the user's code."""
    if found := _CAUSE.fullmatch(cause):
        return found[1], found[2]
    kind = _TYPE.match(cause)
    return (kind[1].rpartition(".")[2] if kind else cause), None


def error_message(error: str) -> str:
    """Return the first line of an error without the type of the exception."""
    return _TYPE.sub("", split_error(error)[1].partition("\n")[0], 1)


def add_failure(failures: str | None, *, now: int, worker_id: str, claimed_at: int, error: str | None) -> str:
    """Return the JSON list of a job's last five failures with a new one at its end (D1). Times are microseconds."""
    failure = {"at": now, "worker_id": worker_id, "duration": now - claimed_at, "error": error or FAILED}
    return json.dumps([*json.loads(failures or "[]"), failure][-MAX_FAILURES:], ensure_ascii=False)


def has_failed_at(failures: str | None, instant: int | None) -> bool:
    """Return whether the last failure of a job was recorded at this instant. If it died then, a worker has ended it."""
    return bool(failures) and json.loads(failures or "")[-1]["at"] == instant


def write_progress(done: float, text: str) -> str:
    """Return what is stored as the progress of a job (Q16)."""
    if isinstance(done, bool) or not isinstance(done, int | float) or not isinstance(text, str):
        raise TypeError(f"progress takes a number from 0 to 1 and a str, got {done!r} and {text!r:.80}")
    if not 0 <= done <= 1:
        raise ValueError(f"progress goes from 0 to 1, got {done!r}")
    return json.dumps([float(done), clean_error(text) or ""], ensure_ascii=False)


# -- Figures (Q14, D2, W) ----------------------------------------------------------------------------------------------


def cap(counts: Iterable[int]) -> tuple[tuple[int, int, int, int], tuple[State, ...]]:
    """Return the numbers of pending, processing, done and dead jobs up to the limit, and which states have more."""
    found = dict(zip(get_args(State), counts, strict=True))
    capped = tuple(state for state, count in found.items() if count > COUNT_LIMIT)
    pending, processing, done, dead = (min(count, COUNT_LIMIT) for count in found.values())
    return (pending, processing, done, dead), capped


def count_minutes(deaths: Iterable[int], now: int, *, capped: bool) -> list[int]:
    """Return how many jobs died in each of the last minutes. ``capped``: their cause has more than were counted."""
    minutes = [0] * SHOWN_MINUTES
    first = first_minute(now, SHOWN_MINUTES)
    for at in deaths:
        minute = (at - first) // MINUTE
        if 0 <= minute < SHOWN_MINUTES:
            minutes[minute] += 1
    return [min(count, MINUTE_COUNT_LIMIT) for count in minutes] if capped else minutes


def add_up(tallies: Iterable[MetricRow]) -> list[MetricRow]:
    """Return one tally for each minute and queue, from those of its tasks. These are in order."""
    found = []
    for (at, queue), same in groupby(tallies, key=lambda row: row[:2]):
        done, failed, retried, duration = map(sum, zip(*(row[3:] for row in same), strict=True))
        found.append(MetricRow(at, queue, None, done, failed, retried, duration))
    return found


def minute_of(instant: int) -> int:
    """Return the start of the minute in which an instant lies."""
    return instant // MINUTE * MINUTE


def first_minute(now: int, minutes: int) -> int:
    """Return the start of the first of the last minutes, of which the present one is the last."""
    return minute_of(now) - (minutes - 1) * MINUTE
