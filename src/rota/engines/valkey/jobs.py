"""The records of jobs as the functions store them; see ``functions/02_jobs.lua``."""

from __future__ import annotations

import json
from collections.abc import Sequence
from struct import Struct
from typing import Any

from rota.core import rules
from rota.core.models import Claim, JobOptions, JobRow, NewJob, Pause, Reason, State
from rota.engines.protocol.moving import DumpedJob

_RECORD = Struct(">qqiHBIqqIH")
_CALLERS_PART = Struct(">iHBIqqIH")
_EXTRAS = Struct(">qqqqqH")
_WHEN = Struct(">BBq")
_RUN = Struct(">qqBBBBBIqqIIIIQ")
_REQUEST = Struct(">HBqq")
_FAILURE = Struct(">qqHI")
_SUSPENSION = Struct(">qqB")

_NONE = -(2**63)
_ID_SIZE = 7
_IF_TAKEN = {"return": 0, "replace": 1, "raise": 2}
_PROCESSING = 1
_STATES: tuple[State, ...] = ("pending", "processing", "pending", "done", "dead", "dead", "dead")
_REASONS: dict[int, Reason] = {4: rules.FAILED, 5: rules.MAX_ATTEMPTS, 6: rules.EXPIRED}


def to_id(job_id: int) -> bytes:
    """Return the name of a job in sets and hashes. Numbers that cannot be ids give one that no job has."""
    return job_id.to_bytes(_ID_SIZE, "big") if 0 <= job_id < 256**_ID_SIZE else b"\0" * _ID_SIZE


def to_claim(claim: Claim) -> bytes:
    """Return the id of a claimed job and the token of the claim."""
    return claim.id.to_bytes(_ID_SIZE, "big") + claim.token.to_bytes(_ID_SIZE, "big")


def write_job(new: NewJob, batch: int = 0) -> tuple[bytes, bytes]:
    """Return when a new job becomes ready, and its record without the times, which the server knows."""
    payload, stamp, group, name, delay, run_at, priority, expires, key, unique_for, on_conflict, headers = new
    visibility, max_attempts, backoff, keep_done, keep_dead = stamp
    when = extras = b""
    if delay is not None or run_at is not None or key is not None:
        is_instant = delay is None and run_at is not None
        when = _WHEN.pack(_IF_TAKEN[on_conflict], is_instant, (run_at if is_instant else delay) or 0)
    if expires is not None or key is not None or keep_done or keep_dead is not None or headers is not None or batch:
        key_text = (key or "").encode()
        # fmt: off
        extras = _EXTRAS.pack(
            _NONE if expires is None else expires, _NONE if unique_for is None or key is None else unique_for, keep_done,
            0 if keep_dead is None else keep_dead + 1, batch, len(key_text),
        ) + key_text + (headers or "").encode()
        # fmt: on
    group_text, name_text = (group or "").encode(), (name or "").encode()
    head = _CALLERS_PART.pack(
        priority, len(group_text), 0, len(extras), visibility, backoff, max_attempts or 0, len(name_text)
    )
    return when, b"".join((head, group_text, name_text, extras, payload.encode()))


def has_extras(record: bytes) -> bool:
    """Return whether a record of ``write_job`` has more than what all jobs have."""
    return bool(_CALLERS_PART.unpack_from(record)[3])


def write_request(worker_id: str, n: int, visibility: int | None, min_priority: int | None, waits: bool) -> bytes:
    """Return what a worker wants to claim."""
    limits = _NONE if visibility is None else visibility, _NONE if min_priority is None else min_priority
    return _REQUEST.pack(n, waits, *limits) + worker_id.encode()


def read_claims(worker_id: str, data: bytes) -> list[Claim]:
    """Return the jobs that were handed out to this worker."""
    claims = []
    at, worker_size = 1, len(worker_id.encode())
    while at < len(data):
        # fmt: off
        (
            token, deadline, _, _, _, _, _, group_size, claimed_at, run_at, attempts, releases, size, error_size, job_id
        ) = _RUN.unpack_from(data, at)
        record_at = at + _RUN.size + group_size + worker_size
        enqueued_at, _, priority, _, _, extras_size, _, backoff, max_attempts, name_size = _RECORD.unpack_from(
            data, record_at
        )
        group_at = record_at + _RECORD.size
        name_at = group_at + group_size
        extras_at = name_at + name_size
        payload_at = extras_at + extras_size
        error_at = record_at + size
        at = error_at + error_size
        expires_at, headers = 0, b""
        if extras_size:
            expires_at, _, _, _, _, key_size = _EXTRAS.unpack_from(data, extras_at)
            headers = data[extras_at + _EXTRAS.size + key_size : payload_at]
        # In the order of the fields, because names take several times as long.
        claims.append(Claim(
            job_id, token, data[group_at:name_at].decode() or None, data[name_at:extras_at].decode() or None,
            data[payload_at:error_at].decode(), headers.decode() or None, priority, attempts, max_attempts or None,
            releases, run_at, enqueued_at, expires_at or None, worker_id, claimed_at, deadline,
            data[error_at:at].decode() or None, deadline - claimed_at, backoff,
        ))
        # fmt: on
    return claims


def read_job(values: Sequence[Any]) -> JobRow:
    """Return a job in any state, from what the function ``show`` returns."""
    job_id, record, run, last_error, cause, failures, progress, result = values
    enqueued_at, run_at, priority, group_size, _, extras_size, visibility, backoff, max_attempts, name_size = (
        _RECORD.unpack_from(record)
    )
    deadline = claimed_at = attempts = releases = state = 0
    worker = b""
    if run is not None:
        _, deadline, state, _, _, _, _, _, claimed_at, run_at, attempts, releases, *_ = _RUN.unpack_from(run)
        worker = run[_RUN.size + group_size :]
    name_at = _RECORD.size + group_size
    extras_at = name_at + name_size
    payload_at = extras_at + extras_size
    expires_at = key_until = keep_done = keep_dead = batch = 0
    key = headers = b""
    if extras_size:
        expires_at, key_until, keep_done, keep_dead, batch, key_size = _EXTRAS.unpack_from(record, extras_at)
        key_at = extras_at + _EXTRAS.size
        key, headers = record[key_at : key_at + key_size], record[key_at + key_size : payload_at]
    if not key_until and attempts + releases:
        # It was free from the first claim on (Q15).
        key = b""
    runs = state == _PROCESSING
    return JobRow(
        id=job_id,
        state=_STATES[state],
        group=record[_RECORD.size : name_at].decode() or None,
        name=record[name_at:extras_at].decode() or None,
        payload=record[payload_at:].decode(),
        headers=headers.decode() or None,
        priority=priority,
        attempts=attempts,
        max_attempts=max_attempts or None,
        releases=releases,
        run_at=run_at,
        enqueued_at=enqueued_at,
        expires_at=expires_at or None,
        worker_id=worker.decode() if runs else None,
        claimed_at=claimed_at if runs else None,
        claim_expires_at=deadline if runs else None,
        visibility=visibility,
        backoff=backoff,
        keep_done=keep_done,
        keep_dead=keep_dead - 1 if keep_dead else None,
        key=key.decode() or None,
        batch=batch or None,
        last_error=_text(last_error),
        failures=None if failures is None else _read_failures(failures),
        progress=_text(progress),
        result=_text(result),
        reason=_REASONS.get(state),
        cause=_text(cause) if state in _REASONS else None,
        finished_at=deadline if _STATES[state] in ("done", "dead") else None,
    )


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()


def _read_failures(data: bytes) -> str:
    """Return the failures as ``rules.add_failure`` writes them."""
    failures, at = [], 0
    while at < len(data):
        finished_at, duration, worker_size, error_size = _FAILURE.unpack_from(data, at)
        worker_at = at + _FAILURE.size
        error_at = worker_at + worker_size
        at = error_at + error_size
        worker_id, error = data[worker_at:error_at].decode(), data[error_at:at].decode()
        failures.append(
            {"at": finished_at, "worker_id": worker_id, "duration": duration, "error": error or rules.FAILED}
        )
    return json.dumps(failures, ensure_ascii=False)


def read_suspension(record: bytes) -> Pause | None:
    """Return a suspension, or ``None`` for an empty record."""
    if not record:
        return None
    since, until, has_reason = _SUSPENSION.unpack_from(record)
    return Pause(since, until or None, record[_SUSPENSION.size :].decode() if has_reason else None)


# -- Jobs of another store ---------------------------------------------------------------------------------------------


def read_new_job(when: bytes, record: bytes) -> NewJob:
    """Return the job from which ``write_job`` has made these. It has no key."""
    priority, group_size, _, extras_size, visibility, backoff, max_attempts, name_size = _CALLERS_PART.unpack_from(
        record
    )
    name_at = _CALLERS_PART.size + group_size
    extras_at = name_at + name_size
    payload_at = extras_at + extras_size
    expires, keep_done, keep_dead, headers = _NONE, 0, 0, b""
    if extras_size:
        expires, _, keep_done, keep_dead, _, _ = _EXTRAS.unpack_from(record, extras_at)
        headers = record[extras_at + _EXTRAS.size : payload_at]
    _, is_instant, time = _WHEN.unpack(when) if when else (0, 0, None)
    return NewJob(
        record[payload_at:].decode(),
        JobOptions(visibility, max_attempts or None, backoff, keep_done, keep_dead - 1 if keep_dead else None),
        group=record[_CALLERS_PART.size : name_at].decode() or None,
        name=record[name_at:extras_at].decode() or None,
        delay=None if is_instant else time,
        run_at=time if is_instant else None,
        priority=priority,
        expires=None if expires == _NONE else expires,
        headers=headers.decode() or None,
    )


def write_moved(moved: DumpedJob) -> tuple[bytes | str, ...]:
    """Return the records of a job in any state: what is written once, what claims change, and its notes."""
    row = moved.row
    key, headers = (row.key or "").encode(), (row.headers or "").encode()
    # fmt: off
    extras = _EXTRAS.pack(
        row.expires_at or 0, 0 if moved.key_until is None else moved.key_until + 1, row.keep_done,
        0 if row.keep_dead is None else row.keep_dead + 1, row.batch or 0, len(key),
    ) + key + headers
    group, name = (row.group or "").encode(), (row.name or "").encode()
    record = _RECORD.pack(
        row.enqueued_at, row.run_at, row.priority, len(group), 1, len(extras), row.visibility, row.backoff,
        row.max_attempts or 0, len(name),
    ) + group + name + extras + row.payload.encode()
    state = 2 if moved.parked_until is not None else _STATES.index(row.state)
    if row.reason is not None:
        state = next(number for number, reason in _REASONS.items() if reason == row.reason)
    run = _RUN.pack(
        0, row.finished_at or 0, state, 0, 1, 0, 0, len(group), 0, row.run_at, row.attempts, row.releases, 0, 0, row.id
    ) + group
    # fmt: on
    cause = row.cause or (rules.find_cause(row.last_error) if row.last_error else "")
    failures = _write_failures(row.failures or "[]")
    return record, run, row.last_error or "", cause, failures, row.progress or "", row.result or ""


def _write_failures(text: str) -> bytes:
    found = b""
    for failure in json.loads(text):
        worker_id, error = failure["worker_id"].encode(), failure["error"].encode()
        found += _FAILURE.pack(failure["at"], failure["duration"], len(worker_id), len(error)) + worker_id + error
    return found
