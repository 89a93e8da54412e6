"""The contents of a store, for another one (section M)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from struct import Struct
from typing import Any, Protocol

from rota.core import rules
from rota.core.models import AuditRow
from rota.engines.base import deferred
from rota.engines.base.operations import operation, read_operation
from rota.engines.base.server import ServerPart
from rota.engines.base.statements import Statement, Steps
from rota.engines.protocol.moving import DumpedBatch, DumpedJob, DumpedKey, DumpedPause, DumpedStart, HeldJob
from rota.engines.valkey import admin, jobs, schedules
from rota.engines.valkey.admin import list_queues
from rota.engines.valkey.jobs import to_id
from rota.engines.valkey.limits import STORE
from rota.engines.valkey.partitions import (
    GET,
    check_together,
    list_prefixes,
    of_id,
    of_text,
    queue_name,
    read_prefixes,
    split_jobs,
)

READ_JOBS = Statement("read_jobs")
READ_KEYS = Statement("read_keys")
READ_LINE = Statement("read_line")
READ_SHARED_STARTS = Statement("read_shared_starts")
READ_BATCHES = Statement("read_batches")
READ_HELD = Statement("read_held")
LIST_ACTIONS = Statement("list_actions")
WRITE = Statement("write_records")
START_ABOVE = Statement("start_above")
SET = Statement("SET")
DELETE = Statement("DEL")
SCAN = Statement("SCAN")

# Those of the partitions of each queue.
Prefixes = dict[str, list[str]]

NOTE = "rota:{store}:move"
_TURN = Struct(">iqq")
_ACTION = Struct(">qq")


class Owner(schedules.Owner, Protocol):
    """What a move needs of the engine."""

    @property
    def now(self) -> Callable[[], int]: ...


# -- Reading -----------------------------------------------------------------------------------------------------------


def _read_job(queue: str, values: list[Any]) -> DumpedJob:
    *shown, key_until, is_parked, turns = values
    row = jobs.read_job(shown)
    claims = [(token, at, priority) for priority, at, token in _TURN.iter_unpack(turns)]
    return DumpedJob(queue, row, key_until - 1 if key_until else None, row.run_at if is_parked else None, claims)


def _read_batch(values: list[Any]) -> DumpedBatch:
    batch_id, name, prefix, needs_all, enqueued_at, finished_at, total, queue, callback_id, when, callback = values
    document = None if finished_at else json.dumps(deferred.to_document(jobs.read_new_job(when, callback)))
    return DumpedBatch(
        batch_id,
        name.decode() or None,
        queue_name(prefix.decode()),
        "done" if needs_all else "settled",
        enqueued_at,
        finished_at or None,
        total,
        queue.decode(),
        callback_id or None,
        document,
    )


# -- Writing -----------------------------------------------------------------------------------------------------------


def _write_job(moved: DumpedJob, prefixes: Prefixes) -> Iterator[Any]:
    turns = b"".join(_TURN.pack(priority, at, token) for token, at, priority in moved.turns)
    prefix = _find_place(moved, prefixes)
    yield from (prefix, 9, "job", to_id(moved.row.id), *jobs.write_moved(moved), turns)


def _find_place(moved: DumpedJob, prefixes: Prefixes) -> str:
    """Return the partition of a job, or raise ``ValueError`` if its id names another one than its group."""
    queue, row = moved.queue, moved.row
    prefix = of_id(prefixes[queue], row.id)
    text = row.key if row.group is None else row.group
    if text is not None and of_text(prefixes[queue], text) != prefix:
        raise ValueError(
            f"job {row.id} of queue {queue!r} cannot keep its id, because ids name partitions here, and the queue has "
            f"partitions={len(prefixes[queue])}: let the workers of the old store run the jobs of this queue, delete "
            f"those that have ended with rota purge {queue}, and copy the store then"
        )
    return prefix


def _write_key(moved: DumpedKey, prefixes: Prefixes) -> Iterator[Any]:
    key_until = 0 if moved.until is None else moved.until + 1
    yield from (of_id(prefixes[moved.queue], moved.job), 3, "key", moved.key, to_id(moved.job), key_until)


def _write_start(moved: DumpedStart, prefixes: Prefixes) -> Iterator[Any]:
    prefix, kind = STORE, "shared_start"
    if moved.queue:
        prefix, kind = of_text(prefixes[moved.queue], moved.name), "start"
    yield from (prefix, 2, kind, moved.name, moved.full_at)


def _write_suspension(moved: DumpedPause, prefixes: Prefixes) -> Iterator[Any]:
    all_prefixes = prefixes[moved.queue]
    values = moved.group, int(moved.reason is not None), moved.reason, moved.since, moved.until
    for prefix in [of_text(all_prefixes, moved.group)] if moved.group else all_prefixes:
        yield from (prefix, 5, "suspension", *values)


def _write_action(row: AuditRow, prefixes: Prefixes) -> Iterator[Any]:
    yield from (STORE, 1, "action", _ACTION.pack(0, row.at)[8:] + json.dumps(row[2:]).encode())


def _write_batch(moved: DumpedBatch, prefixes: Prefixes) -> Iterator[Any]:
    callback, target = (b"", b""), prefixes[moved.callback_queue][0]
    if moved.callback is not None:
        job = deferred.from_document(json.loads(moved.callback))
        callback, target = jobs.write_job(job), next(iter(split_jobs(prefixes[moved.callback_queue], [job])))
    prefix = of_id(prefixes[moved.queue], moved.id)
    # fmt: off
    yield from (
        prefix, 11, "batch", to_id(moved.id), moved.name, int(moved.waits_for == "done"),
        moved.enqueued_at, moved.finished_at or 0, moved.total, moved.callback_queue, target,
        moved.callback_id or 0, *callback,
    )
    # fmt: on


_WRITERS: dict[str, Callable[[Any, Prefixes], Iterator[Any]]] = {
    "job": _write_job,
    "key": _write_key,
    "start": _write_start,
    "batch": _write_batch,
    "suspension": _write_suspension,
    "action": _write_action,
}

# -- The engine --------------------------------------------------------------------------------------------------------


class ValkeyMoving(ServerPart):
    """``rota.engines.protocol.DumpEngine`` of one database.

    A transaction that is open during a move must not enqueue jobs.
    """

    def __init__(self, owner: Owner) -> None:
        super().__init__(owner)
        self._estimate_now = owner.now
        self._is_cluster = owner.is_cluster

    @read_operation
    def note(self) -> Steps[str | None]:
        text = yield GET, (NOTE,)
        return None if text is None else text.decode()

    @operation
    def set_note(self, text: str | None) -> Steps[None]:
        yield (DELETE, (NOTE,)) if text is None else (SET, (NOTE, text))

    def _counting(self) -> Steps[list[str]]:
        """Return the prefixes that have a counter."""
        prefixes = [STORE]
        for queue in (yield from list_queues(self._now())):
            partitions = yield from read_prefixes(queue)
            prefixes += partitions if len(partitions) > 1 else []
        return prefixes

    @read_operation
    def last_number(self) -> Steps[tuple[int, str]]:
        last = 0
        for prefix in (yield from self._counting()):
            last = max(last, int((yield GET, (f"{prefix}counter",)) or 0))
        return last, ""

    @read_operation
    def has_settled(self, mark: str) -> Steps[bool]:
        yield GET, (NOTE,)
        return True

    @operation
    def start_above(self, number: int) -> Steps[None]:
        for prefix in (yield from self._counting()):
            yield START_ABOVE, (prefix, self._now(), number)

    @operation
    def clear(self) -> Steps[None]:
        # In a cluster, partitions lie on other servers, and only their jobs can be deleted.
        pattern, place = f"{STORE}*" if self._is_cluster else "rota:*", b""
        while place != b"0":
            place, found = yield SCAN, (place or b"0", "MATCH", pattern, "COUNT", 1_000)
            if keys := [key for key in found if not key.endswith(b":counter")]:
                yield DELETE, keys

    def check_ids(self, partitions: Mapping[str, int], pages: Iterable[Sequence[DumpedJob]]) -> None:
        prefixes = {queue: list_prefixes(queue, count) for queue, count in partitions.items()}
        for page in pages:
            for moved in page:
                _find_place(moved, prefixes)

    @read_operation
    def held_jobs(self, limit: int) -> Steps[list[HeldJob]]:
        found: list[HeldJob] = []
        for queue in (yield from list_queues(self._now())):
            for prefix in (yield from read_prefixes(queue)):
                values = yield READ_HELD, (prefix, self._now(), limit)
                triples = zip(values[::3], values[1::3], values[2::3], strict=True)
                found += [HeldJob(queue, job_id, worker.decode(), until) for job_id, until, worker in triples]
        return found[:limit]

    @read_operation
    def read(
        self, kind: str, after: Sequence[Any] | None, above: int, last: int, limit: int
    ) -> Steps[tuple[list[Any], Sequence[Any] | None]]:
        if kind == "job":
            return (yield from self._read_jobs(after or ("", above), above, last, limit))
        if kind == "batch":
            place = after[0] if after else above
            values = STORE, self._now(), to_id(place), to_id(min(last, 2**53)), limit
            batches = [_read_batch(row) for row in (yield READ_BATCHES, values)]
            return batches, (batches[-1].id,) if len(batches) == limit else None
        if kind == "action":
            records = yield LIST_ACTIONS, (STORE, self._now(), rules.MAX_AUDIT_ENTRIES, None)
            actions = [AuditRow(*_ACTION.unpack_from(one), *json.loads(one[_ACTION.size :])) for one in records]
            return actions[::-1], None
        found: list[Any] = []
        for queue in (yield from list_queues(self._now())):
            found += yield from (self._read_keys(queue) if kind == "key" else self._read_line(kind, queue))
        if kind == "start":
            values = yield READ_SHARED_STARTS, (STORE, self._now())
            found += [DumpedStart("", name.decode(), at) for name, at in zip(values[::2], values[1::2], strict=True)]
            since = self._estimate_now() - rules.MAX_LATENESS
            found = [one for one in found if one.full_at > since]
        return found, None

    def _read_jobs(
        self, after: Sequence[Any], above: int, last: int, limit: int
    ) -> Steps[tuple[list[Any], Sequence[Any] | None]]:
        found: list[DumpedJob] = []
        present, place = after
        for queue in (yield from list_queues(self._now())):
            if queue >= present:
                first = place if queue == present else above
                values = to_id(max(first, 0)), min(last, 2**53), limit - len(found)
                rows = []
                for prefix in (yield from read_prefixes(queue)):
                    rows += yield READ_JOBS, (prefix, self._now(), *values)
                some = sorted((_read_job(queue, row) for row in rows), key=lambda job: job.row.id)
                found += some[: limit - len(found)]
                if len(found) == limit:
                    return found, (queue, found[-1].row.id)
        return found, None

    def _read_keys(self, queue: str) -> Steps[list[Any]]:
        found: dict[str, DumpedKey] = {}
        for prefix in (yield from read_prefixes(queue)):
            place = b""
            while place != b"0":
                place, *values = yield READ_KEYS, (prefix, self._now(), place or b"0")
                for key, job_id, key_until in zip(values[::3], values[1::3], values[2::3], strict=True):
                    found[key.decode()] = DumpedKey(queue, key.decode(), job_id, key_until - 1 if key_until else None)
        return [*found.values()]

    def _read_line(self, kind: str, queue: str) -> Steps[list[Any]]:
        found: dict[bytes, Any] = {}
        for prefix in (yield from read_prefixes(queue)):
            full_at, starts, paused = yield READ_LINE, (prefix, self._now())
            if kind == "start":
                found[b""] = DumpedStart(queue, "", full_at)
                for name, at in zip(starts[::2], starts[1::2], strict=True):
                    found[name] = DumpedStart(queue, name.decode(), int(at))
                continue
            for name, record in zip(paused[::2], paused[1::2], strict=True):
                suspension = jobs.read_suspension(record)
                assert suspension is not None
                found[name] = DumpedPause(queue, name.decode(), *suspension)
        return [*found.values()]

    @operation
    def write(self, kind: str, records: Sequence[Any], before: str | None, note: str) -> Steps[bool]:
        prefixes: Prefixes = {}
        for queue in {record.queue for record in records if getattr(record, "queue", None) and kind != "action"}:
            prefixes[queue] = yield from admin.store_options(self._now(), queue, {})
            if self._is_cluster:
                check_together([STORE, *prefixes[queue]], f"copying to queue {queue!r}")
        for queue in {record.callback_queue for record in records if kind == "batch"} - prefixes.keys():
            prefixes[queue] = yield from read_prefixes(queue)
        values = [value for record in records for value in _WRITERS[kind](record, prefixes)]
        return bool((yield WRITE, (STORE, self._now(), before, note, *values)))
