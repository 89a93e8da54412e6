# Generated from _async/inboxes.py by tools/generate.py. Do not edit.
"""Sending messages to a workflow's inbox."""

from __future__ import annotations

import itertools
from hashlib import blake2b

from rota.client._sync import fleet, runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.client.transactions import Tx
from rota.errors import PayloadTooLarge
from rota.model import checkpoints
from rota.model.checkpoints import CANCEL, INBOX, STARTED, message_key
from rota.serialization.codecs import decode_headers

MAX_MESSAGES = 1_000  # Each replays all of the earlier ones, and needs some of its job's 10,000 steps.
_FIRST_READ, _LARGEST_READ = 32, 500  # Messages. Most inboxes take one read, and a full one takes four.


def key_digest(key: str) -> str:
    """Return what a message stores in place of its sender's key."""
    return blake2b(key.encode(), digest_size=16).hexdigest()


def send(context: BoundQueue, job_id: int, inbox: str, key: str, value: str, tx: Tx) -> bool:
    """Add a message to the inbox of a job in this queue, and return whether the job has it."""
    return bool(deliver(context, job_id, inbox, key, value, tx))


def deliver(context: BoundQueue, job_id: int, inbox: str, key: str, value: str, tx: Tx) -> bool | None:
    """Like `send`, but return `None` if the job may be in another queue.

    A message is the first of the inbox's signals that has no value yet. The workflow closes the inbox by storing a
    timeout as that same signal. The store lets only one of the two in, so a message is either ahead of the timeout,
    where the workflow finds it, or refused. A sender reads every earlier message on its way, so of two with the same
    key, the second finds the first.
    """
    scope = context.session.write_target(tx, runtime.IS_ASYNC)
    read, digest = scope.bind(context.engine).checkpoint_values, key_digest(key)
    prefix = checkpoints.add_digest(digest, "")
    number, size, refused = 0, 0, None
    while True:
        keys = [message_key(inbox, number + offset) for offset in range(min(_FIRST_READ + 4 * number, _LARGEST_READ))]
        names = [INBOX, STARTED, CANCEL, *keys]
        opened, started, cancel_request, *values = runtime.call(scope.runner, read, job_id, names)
        taken = list(map(str, itertools.takewhile(lambda text: text is not None, values)))
        if any(text.startswith(prefix) for text in taken):
            return True
        if any(text in checkpoints.ENDINGS for text in taken):
            return False
        number += len(taken)
        size += sum(len(text.removeprefix(checkpoints.LATE).encode()) - len(prefix) for text in taken)
        if len(taken) == len(keys):
            continue
        if cancel_request is not None:
            return False
        if refused == number:  # The signal is still free, so the job is done or gone. Without checkpoints, it can move.
            return None if opened is None else False
        if not (can_read := _check_reader(context, job_id, inbox, opened, tx)):
            return can_read
        _check_room(job_id, number, size, value)
        _mark_job(context, job_id, inbox, opened, started, tx)
        if workflows.signal(context, job_id, message_key(inbox, number), prefix + value, tx):
            return True
        refused = number


def _mark_job(context: BoundQueue, job_id: int, inbox: str, opened: str | None, started: str | None, tx: Tx) -> None:
    if opened is None:  # From here on, a plain signal with its name is refused, and senders need not read the job.
        workflows.signal(context, job_id, INBOX, inbox, tx)
    if started is None:  # Otherwise, cancelling would delete the job instead of letting it clean up.
        workflows.signal(context, job_id, STARTED, checkpoints.ADDRESSED, tx)


def _check_room(job_id: int, count: int, size: int, value: str) -> None:
    """Refuse a message for a full inbox. A small one fits whatever the size, so that the job can be told to finish."""
    if count >= MAX_MESSAGES:
        raise PayloadTooLarge(f"job {job_id} has had {MAX_MESSAGES:,} messages: send this one to a new job")
    if len(value) > checkpoints.SMALL_SIGNAL and size + len(value.encode()) > checkpoints.MAX_BYTES:
        raise PayloadTooLarge(
            f"this message would take the inbox of job {job_id} over {checkpoints.MAX_BYTES >> 20} MiB, so it was not "
            "sent: store the data elsewhere, and send a reference to it"
        )


def _check_reader(context: BoundQueue, job_id: int, inbox: str, opened: str | None, tx: Tx) -> bool | None:
    """Raise unless a worker is sure to read the inbox. Return False if the job is done, or `None` if it is not here."""
    has_older_worker = fleet.has_older_worker(context)
    if opened == inbox and not has_older_worker:
        return True
    job = workflows.get_recipient(context, job_id, tx)
    if job is None and tx is None:
        return None
    if job is not None and job.state == "done":
        return False
    if has_older_worker:
        raise ValueError(
            f"a worker of Rota 0.2.0 serves queue {context.name!r}, and would lose messages: upgrade or stop it first "
            "(a killed worker counts as running for 30 seconds)"
        )
    # Redis does not show a job that this transaction has enqueued. No worker can have claimed such a job.
    declared = opened or (inbox if job is None else decode_headers(job.headers).get(checkpoints.INBOX_HEADER))
    if declared != inbox:
        raise ValueError(
            f"job {job_id} was not enqueued with the inbox {inbox!r}, and no worker that declares it has run the job: "
            "declare it with @app.task(inbox=...), and send the message again once the job has run"
        )
    return True
