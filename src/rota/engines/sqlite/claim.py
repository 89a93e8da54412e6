"""Claims from the front of the line (L1 to L3, Q3 to Q5, T1, T2), and the cleaning before them (C8)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from heapq import nsmallest
from operator import itemgetter
from typing import Any, NamedTuple

from rota.core import rules
from rota.core.models import Claim
from rota.engines.base.statements import Statement, Steps
from rota.engines.sqlite import dead, limits
from rota.engines.sqlite.lines import SET_COUNTER, Handle, Line, is_paused, read_line
from rota.engines.sqlite.options import open_line
from rota.engines.sqlite.places import BESIDE, COLUMNS, DELAYED, STAND, Job, follow, put_back, refresh, spare_bytes

new_tuple = tuple.__new__
_IN_LINE = "turn IS NOT NULL AND queue = q.id"
_LOWEST_OF_ALL = -(2**62)
_LENGTH = len(Claim._fields)


def _look(priorities: str) -> Statement:
    return Statement(
        f"""SELECT id, options, value,
            EXISTS (SELECT 1 FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = q.id AND valid_until < ?2),
            {is_paused("?2")}, {priorities}
        FROM rota_queues AS q CROSS JOIN rota_counter WHERE name = ?1"""
    )


# All that a claim has to know of its queue.
LOOK = _look("?3, ?3")
LOOK_AT_TRANSPORT = _look(
    f"""(SELECT priority FROM rota_jobs WHERE {_IN_LINE} ORDER BY priority DESC LIMIT 1),
    (SELECT priority FROM rota_jobs WHERE {_IN_LINE} AND priority >= ?3 ORDER BY priority LIMIT 1)"""
)


class Look(NamedTuple):
    """What a claim finds first."""

    line: Line
    last_number: int
    is_dirty: int
    """Whether the place of a job is no longer right."""
    is_paused: int
    highest: int | None
    """The highest priority in a transport."""
    lowest: int | None
    """The lowest priority that the claim may hand out."""


def look(now: int, handle: Handle, min_priority: int | None) -> Steps[Look]:
    """Look at a queue before a claim."""
    line = handle.known[2] if handle.known is not None else (yield from open_line(now, handle))
    statement = LOOK_AT_TRANSPORT if line.transport else LOOK
    values = handle.name, now, _LOWEST_OF_ALL if min_priority is None else min_priority
    for number, text, *found in (yield statement, values):
        if handle.line(number, text) is not None:
            return Look(line, *found)
    # The options have changed.
    yield from open_line(now, handle)
    return (yield from look(now, handle, min_priority))


def look_only(now: int, handle: Handle) -> Steps[Look | None]:
    """Look at a queue without writing. Returns ``None`` if nothing is stored."""
    for number, text, *found in (yield LOOK_AT_TRANSPORT, (handle.name, now, _LOWEST_OF_ALL)):
        return Look(read_line(number, text), *found)
    return None


def claim(
    now: int, handle: Handle, worker_id: str, n: int, visibility: int | None, min_priority: int | None
) -> Steps[list[Claim] | None]:
    """Hand out up to ``n`` jobs. Returns ``None`` if a full round was cleaned: commit it, and claim again."""
    found = yield from look(now, handle, min_priority)
    rate = found.line.group_rate
    waited_too_long = rate is not None and (yield from limits.follow_clock(now, found.line.queue, rate))
    if found.is_dirty or waited_too_long:
        if (yield from clean(now, found.line)) >= rules.CLEANUP_LIMIT:
            return None
        found = yield from look(now, handle, min_priority)
    claims: list[Claim] = []
    if found.is_paused:
        return claims
    line = found.line
    has_limits = line.limits or line.group_rate is not None
    if line.limits:
        n = yield from limits.count_room(now, line, n)
    while len(claims) < n:
        rows = yield from find_front(found, n - len(claims))
        if not rows:
            break
        group_starts = (yield from limits.find_starts(line, [row[1] for row in rows])) if has_limits else {}
        if group_starts and (yield from limits.hold_back(now, line, rows, group_starts)):
            continue
        last_number = found.last_number + len(claims)
        handed_out, has_groups = yield from _hand_out(now, line, last_number, worker_id, visibility, rows)
        claims += handed_out
        if has_limits:
            yield from limits.note_starts(now, line, handed_out, group_starts)
        if line.limit == 1 or not has_groups:
            break
        # The next jobs of these groups have stepped in.
    return claims


# -- The front of the line ---------------------------------------------------------------------------------------------

# The fields of a claim that are read from its job are those between the token and the worker, and three others.
_FIELDS = Claim._fields[Claim._fields.index("token") + 1 : Claim._fields.index("worker_id")]
_EXPRESSIONS = {"group": "g.name", "name": "j.name", "priority": "j.priority", "attempts": "j.attempts + 1"}


def _front(priority: str, order: str, more: str = "") -> Statement:
    """Return a statement for the first jobs of the line, as ``_hand_out`` reads them."""
    return Statement(
        f"""SELECT j.id, {", ".join(_EXPRESSIONS.get(field, f"j.{field}") for field in _FIELDS)},
            j.last_error, j.visibility, j.backoff,
            j.group_number, g.last_number IS NOT NULL AND g.priority <> j.priority {more}
        FROM rota_jobs AS j LEFT JOIN rota_groups AS g ON g.id = j.group_number
        WHERE j.turn IS NOT NULL AND j.queue = ? AND j.priority {priority} ORDER BY {order} LIMIT ?"""
    )


FRONT = _front(">= ?", "j.priority DESC, j.place, j.turn")
TURNS = _front("= ?", "j.place, j.turn", ", j.place, j.turn")
LOWER_PRIORITY = Statement(
    """SELECT priority FROM rota_jobs WHERE turn IS NOT NULL AND queue = ? AND priority < ?
    ORDER BY priority DESC LIMIT 1"""
)


def find_front(found: Look, n: int) -> Steps[list[Any]]:
    """Return the front of the line.

    In a transport, priority is no order (T2), so compare the first groups of all priorities.
    """
    queue, priority = found.line.queue, found.highest
    if priority == found.lowest or priority is None or found.lowest is None:
        front: list[Any] = yield FRONT, (queue, found.lowest, n)
        return front
    rows: list[Any] = yield TURNS, (queue, priority, n)
    while priority > found.lowest:
        ((priority,),) = yield LOWER_PRIORITY, (queue, priority)
        rows += yield TURNS, (queue, priority, n)
    return [row for *row, _, _ in nsmallest(n, rows, key=itemgetter(-2, -1))]


# -- Handing out -------------------------------------------------------------------------------------------------------

# Jobs with consecutive ids get consecutive tokens, so one statement claims them all.
CLAIM = Statement(
    """UPDATE rota_jobs SET running = 1, turn = NULL, attempts = attempts + 1, token = ?1 + id, worker_id = ?2,
        claimed_at = ?3, lapsed_at = NULL, valid_until = ?3 + iif(?4, ?4, visibility), spare = zeroblob(?7)
    WHERE id BETWEEN ?5 AND ?6""",
    False,
)
# Where several jobs of a group may run, they leave the order of the group, so that its next job is found at once.
CLAIM_BESIDE = Statement(CLAIM.text.replace("SET", f"SET stage = {BESIDE},"), False)
NOTE_CLAIM = Statement(
    "UPDATE rota_groups SET last_at = ?, last_number = ?, last_job = ?, priority = ? WHERE id = ?", False
)
# The same for the groups of consecutive jobs. It takes as long as ``NOTE_CLAIM`` for two or three groups.
NOTE_CLAIMS = Statement(
    """UPDATE rota_groups SET last_at = ?1, last_number = j.token, last_job = j.id, priority = j.priority
    FROM rota_jobs AS j WHERE j.id BETWEEN ?2 AND ?3 AND rota_groups.id = j.group_number""",
    False,
)
KEEP_TURN = Statement(
    """INSERT OR REPLACE INTO rota_turns (group_number, priority, at, number)
    SELECT id, priority, last_at, last_number FROM rota_groups WHERE id = ?""",
    False,
)


class SqliteClaim(Claim):
    """A claim with one more value: the number of its group, so that an ack need not search for it."""

    # With a dict for an attribute, a claim would take twice as long.
    __slots__ = ()


def find_groups(claims: Iterable[Claim]) -> set[int | None]:
    """Return the numbers of the groups of these claims, and ``None`` if one has lost it in another process."""
    return {claim[-1] if len(claim) > _LENGTH else None for claim in claims if claim.group is not None}


def _hand_out(
    now: int, line: Line, last_number: int, worker_id: str, visibility: int | None, rows: Sequence[Any]
) -> Steps[tuple[list[Claim], bool]]:
    """Claim jobs, and return whether one of them has a group.

    If the next jobs of their groups step in, the jobs with a lower priority have to wait for them.
    """
    token = last_number
    claims: list[Claim] = []
    limit, has_groups = line.limit, False
    turns: list[tuple[int]] = []
    # fmt: off
    for (id, group_name, name, payload, headers, priority, attempts, max_attempts, releases, run_at, enqueued_at,
         expires_at, last_error, lasts, backoff, group, has_other_turn) in rows:
        if has_groups and limit > 1 and priority < claims[0].priority:
            break
        token += 1
        lasts = visibility or lasts
        # The constructor of a named tuple takes twice the time of this, and so does a list such as ``*fields``.
        claims.append(new_tuple(SqliteClaim, (
            id, token, group_name, name, payload, headers, priority, attempts, max_attempts, releases, run_at,
            enqueued_at, expires_at, worker_id, now, now + lasts, last_error, lasts, backoff, group,
        )))
        if group is not None:
            has_groups = True
            if has_other_turn and not line.transport:
                turns.append((group,))
    # fmt: on
    yield SET_COUNTER, (token,)
    statement = CLAIM if limit == 1 else CLAIM_BESIDE
    # A claim stores two times of eight bytes, and its token instead of the turn.
    spare = spare_bytes(token if has_groups else 0, 16 + len(worker_id))
    runs = find_runs(claims)
    for first, last, offset, _ in runs:
        # Binding ``None`` takes five times as long as binding a number.
        yield statement, (offset, worker_id, now, visibility or 0, first, last, spare)
    if turns:
        yield KEEP_TURN, turns
    if has_groups:
        if len(claims) > 3 * len(runs):
            yield NOTE_CLAIMS, [(now, first, last) for first, last, _, _ in runs]
        else:
            yield NOTE_CLAIM, [(now, claim.token, claim.id, claim.priority, claim[-1]) for claim in claims]
        if limit > 1:
            yield from follow(now, line, [claim for claim in claims if claim.group is not None])
    return claims, has_groups


def find_runs(claims: Sequence[Claim]) -> list[tuple[int, int, int, int]]:
    """Return the claims as runs of consecutive ids and tokens: first id, last id, token - id, and when they began."""
    if len(claims) == 1:
        return [(claims[0].id, claims[0].id, claims[0].token - claims[0].id, claims[0].claimed_at)]
    runs: list[tuple[int, int, int, int]] = []
    first = last = offset = began = 0
    for claim in claims:
        id, token = claim.id, claim.token
        if id != last + 1 or token - id != offset or claim.claimed_at != began:
            if last:
                runs.append((first, last, offset, began))
            first, offset, began = id, token - id, claim.claimed_at
        last = id
    runs.append((first, last, offset, began))
    return runs


# -- Cleaning ----------------------------------------------------------------------------------------------------------

DUE = Statement(
    f"""SELECT {COLUMNS} FROM rota_jobs WHERE valid_until IS NOT NULL AND queue = ? AND valid_until < ?
    ORDER BY valid_until LIMIT ?"""
)
NOTE_LAPSE = Statement("UPDATE rota_jobs SET lapsed_at = valid_until WHERE id = ?", False)


def clean(now: int, line: Line) -> Steps[int]:
    """Put lapsed, due and expired jobs where they belong, at most about 1,000. Returns how many."""
    cleaned = 0
    while cleaned < rules.CLEANUP_LIMIT:
        rows = yield DUE, (line.queue, now, rules.CLEANUP_LIMIT - cleaned)
        if not rows:
            break
        for row in sorted(rows):
            cleaned += 1 + (yield from _clean_job(now, line, Job._make(row)))
    return cleaned


def _clean_job(now: int, line: Line, job: Job) -> Steps[int]:
    if job.running and job.token is not None:
        if rules.is_exhausted(job.attempts, job.max_attempts) and not rules.is_expired(job.expires_at, now):
            yield from dead.bury(now, line, job, rules.MAX_ATTEMPTS)
            return 0
        yield NOTE_LAPSE, (job.id,)
    elif not job.running and job.stage != DELAYED and job.turn is None:
        # The next job of its group is due, or the suspension of the group has ended.
        assert job.group_number is not None
        yield STAND, (None, None, None, job.id)
        return (yield from refresh(now, line, job.group_number))
    return (yield from put_back(now, line, job))
