"""Copies a store to another one (section M).

Both stores note what happens to them. The old one notes the id of the move, and the suspensions that it had before. The
new one notes how far the copy is: a ``State``.
"""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field
from hashlib import blake2b
from typing import Any

from rota.client.payloads import JSON, decode
from rota.core.models import QueueOptions, ScheduleRow, Settlement
from rota.core.units import MICROSECONDS
from rota.engines.protocol import Engine
from rota.engines.protocol.moving import MOVED, DumpedJob, DumpedLimit, DumpedPause, DumpedQueue, HeldJob

# The reasons of suspensions: of the old store, and of the new one until it has everything.
STOPPED = "its jobs move to another store"
FILLING = "its jobs have not all arrived from another store"
# The new store gives only ids that are higher than those of the old one by more than this.
ROOM = 1_000_000_000
# One transaction copies at most so many records, or about so many characters. The first one is short, because the jobs
# may be large.
_FEW, _MOST, _SIZE = 10, 1_000, 4_000_000
# How long to wait between two looks, in seconds.
_PAUSE = 0.2
_WORKER = "rota-copy"
# A worker that was seen so long ago, in microseconds, may have stopped.
_RECENTLY = 10 * MICROSECONDS
# What the new store must have exactly. The other kinds of records depend on the time.
_COMPARED = ("limit", "queue", "job", "batch", "action", "schedule")
# What producers add to the old store after the first round.
_ADDED = ("limit", "queue", "job", "key", "batch")
_START, _END = "limit", ""


@dataclass
class State:
    """How far a copy is."""

    id: str
    """Of the move."""
    last: int
    """This round copies the jobs with ids up to this one."""
    most: int
    """The new store gives only ids above this one."""
    above: int = 0
    """Earlier rounds have copied the jobs with ids up to this one."""
    kind: str = _START
    """The kind of records that comes next, or an empty text at the end of the round."""
    after: Any = None
    """Where the next page of them begins."""
    counts: dict[str, int] = field(default_factory=dict)
    checksum: int = 0
    is_equal: bool = False
    """Whether the stores have been compared after the first round."""
    is_open: bool = False
    """Whether the first round is over, so that the new store hands out jobs."""

    def __post_init__(self) -> None:
        self.noted: str | None = None
        """What the new store has noted last."""

    def add(self, kind: str, records: Sequence[Any]) -> None:
        """Count records."""
        self.counts[kind] = self.counts.get(kind, 0) + len(records)
        if kind in _COMPARED:
            self.checksum = (self.checksum + sum(_digest(kind, record) for record in records)) % 2**64

    def next_kind(self) -> str:
        """Return the kind of records after the present one."""
        kinds = [*(_ADDED if self.is_open else MOVED), _END]
        return kinds[kinds.index(self.kind) + 1]


Report = Callable[[State, Sequence[HeldJob] | None], None]
"""Called after each page, and while the copy waits: with some of the jobs that workers hold, or with ``None`` if it
waits for open transactions."""


def _digest(kind: str, record: Any) -> int:
    """Return a number for what must be equal in both stores."""
    if kind == "job":
        record = record.queue, record.row, record.key_until
    elif kind in ("schedule", "action"):
        # The new store numbers them anew.
        record = record._replace(**{"version" if kind == "schedule" else "id": 0})
    return int.from_bytes(blake2b(json.dumps([kind, record]).encode(), digest_size=8).digest(), "big")


# -- Records -----------------------------------------------------------------------------------------------------------


def pages(engine: Engine, state: State) -> Iterator[list[Any]]:
    """Yield the records of the present kind in pages. ``state`` then says where the next page begins."""
    kind = state.kind
    limit = _FEW if kind == "job" else _MOST
    while True:
        start = state.after
        records, state.after = _read(engine, state, limit)
        if kind == "job":
            texts = [text for job in records for text in (job.row.payload, job.row.result, job.row.last_error) if text]
            size = sum(map(len, texts)) + 1
            limit = min(_MOST, 2 * limit, limit * _SIZE // size + 1)
            if size > 2 * _SIZE and limit < len(records):
                # These jobs are much larger than those before. A server may refuse so much at once.
                state.after = start
                continue
        if state.after is None:
            state.kind = state.next_kind()
        yield records
        if state.after is None:
            return


def _read(engine: Engine, state: State, limit: int) -> tuple[list[Any], Any]:
    kind = state.kind
    if kind == "limit":
        return [DumpedLimit(row.name or "", row.max_running, row.rate) for row in engine.limits()], None
    if kind == "queue":
        return [queue for name in engine.queues() if (queue := _read_queue(engine, name)).options], None
    if kind == "schedule":
        schedules = engine.schedules.page(limit, state.after)
        after = schedules[-1].name if len(schedules) == limit else None
        return [one._replace(paused_at=None, reason=None) if one.reason == STOPPED else one for one in schedules], after
    records, place = engine.moving.read(kind, state.after, state.above, state.last, limit)
    if kind == "job":
        records = [_as_it_moves(job) for job in records]
    elif kind == "suspension":
        records = [one for one in records if one.reason not in (STOPPED, FILLING)]
        if place is None:
            stopped = read_note(engine, "to").get("suspensions", {})
            records += [DumpedPause._make(one) for one in stopped.values()]
    return records, place


def _read_queue(engine: Engine, name: str) -> DumpedQueue:
    options = engine.queue(name, {}).explain_input(None, None).options
    if options.ordered:
        # Some options follow from others.
        options = options._replace(ordered=not options.transport, max_running_per_group=None)
    defaults = QueueOptions()._asdict()
    return DumpedQueue(
        name, {option: value for option, value in options._asdict().items() if value != defaults[option]}
    )


def _as_it_moves(job: DumpedJob) -> DumpedJob:
    """Return a job without its lapsed claim, and with the same texts from all engines."""
    row = job.row
    if row.state == "processing":
        row = row._replace(state="pending", worker_id=None, claimed_at=None, claim_expires_at=None)
    if row.failures:
        row = row._replace(failures=json.dumps(json.loads(row.failures), ensure_ascii=False, sort_keys=True))
    if type(row.payload) is not str:
        # The object that a transport in memory keeps (T6).
        row = row._replace(payload=JSON.encode(decode(JSON, row.payload)))
    return job._replace(row=row)


def write(target: Engine, kind: str, records: Sequence[Any], state: State) -> None:
    """Store records and how far the copy is.

    Limits, options and schedules have transactions of their own. They do not change if they are stored twice.
    """
    state.add(kind, records)
    # After the first round, people change the options of the new store.
    if kind == "limit":
        known = [limit.name for limit in target.limits()] if state.is_open else []
        for limit in records:
            if limit.name not in known:
                target.define_limit(*limit)
    elif kind == "queue":
        known = [*target.queues()] if state.is_open else []
        for queue in records:
            if queue.name not in known:
                target.queue(queue.name, {}).configure(queue.options)
        # Partitions have counters of their own.
        target.moving.start_above(state.most)
    elif kind == "schedule":
        for schedule in records:
            target.schedules.replace(schedule.name, None, schedule, ())
    else:
        note_state(target, state, kind, records)
        return
    note_state(target, state)


# -- Notes -------------------------------------------------------------------------------------------------------------


def _read_notes(engine: Engine) -> dict[str, Any]:
    notes: dict[str, Any] = json.loads(engine.moving.note() or "{}")
    return notes


def read_note(engine: Engine, side: str) -> dict[str, Any]:
    """Return what a store has noted about a move ``"from"`` or ``"to"`` another one."""
    note: dict[str, Any] = _read_notes(engine).get(side, {})
    return note


def note_state(target: Engine, state: State, kind: str = "", records: Sequence[Any] = ()) -> None:
    """Note how far the copy to a store is, together with records that belong to it."""
    text = json.dumps({"from": asdict(state)})
    if not target.moving.write(kind, records, state.noted, text):
        raise ValueError(f"another command is copying to {target.url}: wait until it has ended")
    state.noted = text


# -- The old store -----------------------------------------------------------------------------------------------------


def stop(source: Engine, *, stays: bool = False) -> str:
    """Let a store hand out no more jobs, and return the id of the move (M2).

    ``stays``: not only during an export.
    """
    note = _read_notes(source)
    to = note.setdefault("to", {"id": uuid.uuid4().hex, "suspensions": {}, "stays": False})
    to["stays"] = to["stays"] or stays
    source.moving.set_note(json.dumps(note))
    move: str = to["id"]
    pause_queues(source, move)
    _change_schedules(source, lambda paused_at, reason: paused_at is None, source.now(), STOPPED)
    return move


def pause_queues(source: Engine, move: str) -> bool:
    """Pause the queues that hand out jobs, and return whether there were any.

    Raises ``ValueError`` if ``go_on`` has ended the move.
    """
    note = _read_notes(source)
    to = note.get("to", {})
    if to.get("id") != move:
        raise ValueError(f"{source.url} hands out its jobs again, because another command has ended the move")
    found = False
    for name in source.queues():
        queue = source.queue(name, {})
        present = queue.explain_input(None, None).queue_suspension
        if present is None or present.reason != STOPPED:
            to["suspensions"].pop(name, None)
            if present is not None:
                to["suspensions"][name] = DumpedPause(name, "", *present)
            source.moving.set_note(json.dumps(note))
            queue.pause(None, STOPPED, None)
            found = True
    return found


def go_on(source: Engine) -> bool:
    """Let a store hand out jobs as it did before the move, and return whether there was one."""
    note = _read_notes(source)
    if "to" not in note:
        return False
    suspensions = note["to"]["suspensions"]
    for name in source.queues():
        queue = source.queue(name, {})
        present = queue.explain_input(None, None).queue_suspension
        if present is not None and present.reason == STOPPED:
            if name in suspensions:
                text = source.moving.note()
                source.moving.write("suspension", [DumpedPause._make(suspensions[name])], text, text or "")
            else:
                queue.resume(None)
    _change_schedules(source, lambda paused_at, reason: reason == STOPPED, None, None)
    del note["to"]
    source.moving.set_note(json.dumps(note) if note else None)
    source.notifier.wake_all()
    return True


def _change_schedules(
    source: Engine, is_chosen: Callable[[int | None, str | None], bool], paused_at: int | None, reason: str | None
) -> None:
    """Pause schedules, or let them go on at the slots where they stand."""
    for row in _schedules(source):
        found: ScheduleRow | None = row
        while found is not None and is_chosen(found.paused_at, found.reason):
            changed = found._replace(paused_at=paused_at, reason=reason)
            if source.schedules.replace(row.name, found, changed, ()) is not None:
                break
            # A worker was faster.
            _, found = source.schedules.read(row.name)


def _schedules(engine: Engine) -> Iterator[ScheduleRow]:
    after = None
    while page := engine.schedules.page(_MOST, after):
        yield from page
        after = page[-1].name


def await_quiet(source: Engine, state: State, report: Report) -> int:
    """Wait until no worker holds a job of a store that was stopped, and return the last id that was given (M2)."""
    looks = 0
    while True:
        last, mark = source.moving.last_number()
        while not source.moving.has_settled(mark):
            report(state, None)
            time.sleep(_PAUSE)
        # Queues without jobs are not known. And a person may have resumed one.
        if pause_queues(source, state.id):
            looks = 0
        held = source.moving.held_jobs(_FEW)
        if held:
            report(state, held)
            time.sleep(5 * _PAUSE)
            looks = 0
            continue
        looks += 1
        if looks == 2:
            # The first look may have missed a transaction that has ended a job and is still open.
            for name in source.queues():
                _tidy(source, name)
        elif looks == 3:
            # Tidying may have enqueued the callbacks of batches.
            return last


def _tidy(engine: Engine, name: str) -> None:
    """Put all jobs of a paused queue where they belong."""
    queue = engine.queue(name, {})
    claims = queue.claim(_WORKER, 1, None, None)
    # A person has just resumed it.
    queue.settle([Settlement(claim, "release") for claim in claims])


# -- The new store -----------------------------------------------------------------------------------------------------


def begin(target: Engine, move: str, last: int) -> State:
    """Return how far the copy to a store is. Raises ``ValueError`` if the store has other contents (M3)."""
    if has_begun(target, move):
        text = target.moving.note()
        state = State(**json.loads(text or "")["from"])
        state.noted = text
        return state
    clear(target)
    state = State(move, last, last + ROOM)
    target.moving.set_note(None)
    target.moving.start_above(state.most)
    note_state(target, state)
    return state


def has_begun(target: Engine, move: str) -> bool:
    """Return whether a store has the begun copy of this move."""
    note = _read_notes(target)
    return bool(note.get("from", {}).get("id") == move and "to" not in note)


def clear(target: Engine) -> None:
    """Forget what an app has declared in a store without jobs, because it comes from the old one, too.

    Raises ``ValueError`` if the store has contents, or workers that would declare it again.
    """
    now, workers = target.monitoring.workers()
    for worker in workers:
        if worker.seen_at > now - _RECENTLY:
            raise ValueError(
                f"worker {worker.id} of {target.url} is running: stop all its workers, and start them when the copy "
                "has begun"
            )
    last, schedules = target.moving.last_number()[0], [*_schedules(target)]
    found = [f"job {job.row.id} of queue {job.queue!r}" for job in target.moving.read("job", None, 0, last, 1)[0]]
    found += [f"suspension of queue {one.queue!r}" for one in target.moving.read("suspension", None, 0, last, 1)[0]]
    found += [f"limit {limit.name!r}" for limit in target.limits()]
    found += [f"schedule {schedule.name!r}" for schedule in schedules if not schedule.declared]
    found += [f"change {action.command!r} in its log" for action in target.monitoring.audit_log(1, None)]
    if found:
        raise ValueError(
            f"{target.url} is not empty, for it has the {found[0]}: name an empty store, or the one that has the begun "
            "copy"
        )
    for schedule in schedules:
        target.schedules.replace(schedule.name, schedule, None, ())
    for name in target.queues():
        if options := _read_queue(target, name).options.keys() - {"partitions"}:
            target.queue(name, {}).configure(dict.fromkeys(options))


def _check_partitions(source: Engine, target: Engine) -> None:
    """Raise ``ValueError`` if the partitions of the new store cannot have the same jobs (L12)."""
    partitions = {name: _count_partitions(source, name) for name in source.queues()}
    for name in target.queues():
        present = _count_partitions(target, name)
        if present != partitions.get(name, present):
            raise ValueError(
                f"queue {name!r} has partitions={partitions[name]} in {source.url}, and partitions={present} in "
                f"{target.url}, but a copy keeps their number: copy to a store in which no app has declared this "
                "queue, and let a queue with another name take the new jobs"
            )
    if max(partitions.values(), default=1) > 1:
        jobs = State("", source.moving.last_number()[0], 0, kind="job")
        target.moving.check_ids(partitions, pages(source, jobs))


def _count_partitions(engine: Engine, name: str) -> int:
    return engine.queue(name, {}).explain_input(None, None).options.partitions


def hold(target: Engine, names: Iterable[str]) -> None:
    """Let a new store hand out nothing before it has everything (M3)."""
    for name in names:
        target.queue(name, {}).pause(None, FILLING, None)


def finish(target: Engine, state: State) -> None:
    """End a round. After the first one, compare the new store with what was read, and let it hand out its jobs."""
    if not state.is_equal:
        _compare(target, state)
        state.is_equal = True
        note_state(target, state)
    if not state.is_open:
        for name in target.queues():
            # The next jobs of groups step into the line.
            _tidy(target, name)
            queue = target.queue(name, {})
            present = queue.explain_input(None, None).queue_suspension
            if present is not None and present.reason == FILLING:
                queue.resume(None)
        target.notifier.wake_all()
    state.is_open, state.above, state.kind = True, state.last, _START
    note_state(target, state)


def _compare(target: Engine, state: State) -> None:
    found = State(state.id, state.most, 0)
    for kind in _COMPARED:
        found.kind = kind
        for records in pages(target, found):
            found.add(kind, records)
    expected = {kind: state.counts.get(kind, 0) for kind in _COMPARED}
    if found.counts != expected or found.checksum != state.checksum:
        raise ValueError(
            f"{target.url} has not what was copied, because a person or a worker has changed it meanwhile: copy to "
            f"another empty store (copied: {expected}, found: {found.counts})"
        )


# -- Both --------------------------------------------------------------------------------------------------------------


def copy(source: Engine, target: Engine, report: Report) -> State:
    """Copy everything, or what is new since the last call. Contract: M."""
    if source.place == target.place:
        raise ValueError(f"{source.url} and {target.url} are the same store: name two different ones")
    check_complete(source)
    note = read_note(source, "to")
    if not has_begun(target, note.get("id", "")):
        if "copy" in note:
            raise ValueError(
                f"{source.url} was copied to {note['copy']}, which hands out its jobs: name that store, or go back to "
                "the old one first"
            )
        _check_partitions(source, target)
        clear(target)
        # This raises an error if nothing can be written there.
        target.moving.set_note(None)
    state = begin(target, stop(source, stays=True), source.moving.last_number()[0])
    report(state, ())
    if state.kind == _START:
        state.last = await_quiet(source, state, report)
        if state.last > state.most:
            raise ValueError(f"{source.url} has given more ids than {target.url} left free: copy to an empty store")
    while kind := state.kind:
        if kind == "job" and not state.is_open:
            hold(target, source.queues())
        for records in pages(source, state):
            write(target, kind, records, state)
            report(state, ())
    pause_queues(source, state.id)
    finish(target, state)
    if "copy" not in note:
        notes = _read_notes(source)
        notes["to"]["copy"] = target.url
        source.moving.set_note(json.dumps(notes))
    return state


def check_complete(source: Engine) -> None:
    """Raise ``ValueError`` if a store is itself a copy that has not finished."""
    if not read_note(source, "from").get("is_open", True):
        raise ValueError(f"{source.url} is a copy that has not finished: finish it first")
