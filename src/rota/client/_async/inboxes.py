"""Sending messages to a workflow's inbox."""

from __future__ import annotations

import itertools
from hashlib import blake2b

from rota.client._async import fleet, runtime, workflows
from rota.client.bound_queue import BoundQueue
from rota.client.transactions import Tx
from rota.errors import PayloadTooLarge
from rota.model import checkpoints
from rota.model.checkpoints import INBOX
from rota.serialization.codecs import decode_headers

MAX_MESSAGES = 1_000  # Each replays all of the earlier ones, and needs some of its job's 10,000 steps.
_MESSAGES_PER_READ = 100
_ENDINGS = checkpoints.NO_VALUE, checkpoints.CANCELLED


async def send(context: BoundQueue, job_id: int, inbox: str, key: str, value: str, tx: Tx) -> bool:
    """Add a message to the inbox of a job in this queue, and return whether the job has it."""
    return bool(await deliver(context, job_id, inbox, key, value, tx))


async def deliver(context: BoundQueue, job_id: int, inbox: str, key: str, value: str, tx: Tx) -> bool | None:
    """Send the first of an inbox's signals that has no value yet. Return False if the inbox is closed.

    The workflow closes it by storing a timeout as that same signal. The store lets only one of the two in, so a
    message is either ahead of the timeout, where the workflow finds it, or refused. A sender reads every earlier
    message on its way, so of two with the same key, the second finds the first.
    """
    scope = context.session.write_target(tx, runtime.IS_ASYNC)
    read, digest = scope.bind(context.engine).checkpoint_values, blake2b(key.encode(), digest_size=16).hexdigest()
    number, refused = 0, None
    while True:
        keys = [checkpoints.message_key(inbox, number + offset) for offset in range(_MESSAGES_PER_READ)]
        opened, cancel, *values = await runtime.call(scope.runner, read, job_id, [INBOX, checkpoints.CANCEL, *keys])
        found = itertools.takewhile(lambda text: text is not None, values)
        taken = [str(text).removeprefix(checkpoints.LATE) for text in found]
        if any(checkpoints.split_digest(text)[0] == digest for text in taken):
            return True
        number += len(taken)
        if len(taken) == _MESSAGES_PER_READ and taken[-1] not in _ENDINGS:
            continue
        # If a signal was refused although it is still free, the job is done or gone.
        if cancel is not None or (taken and taken[-1] in _ENDINGS) or refused == number:
            return False
        if not (has_inbox := await _has_inbox(context, job_id, inbox, opened, tx)):
            return has_inbox
        if number >= MAX_MESSAGES:
            raise PayloadTooLarge(f"job {job_id} has had {MAX_MESSAGES:,} messages: send this one to a new job")
        message = checkpoints.add_digest(digest, value)
        if await workflows.deliver(
            context, job_id, checkpoints.message_key(inbox, number), message, tx, checkpoints.ADDRESSED
        ):
            return True
        refused = number


async def _has_inbox(context: BoundQueue, job_id: int, inbox: str, opened: str | None, tx: Tx) -> bool | None:
    """Return False if the job is done, or `None` if it is not here. Refuse if no worker is sure to read the inbox."""
    is_older = await fleet.has_older_worker(context)
    if opened == inbox and not is_older:
        return True
    job = await workflows.get_recipient(context, job_id, tx)
    if job is None and tx is None:
        return None
    if job is not None and job.state == "done":
        return False
    if is_older:
        raise ValueError(f"a worker of Rota 0.2.0 serves queue {context.name!r}, and would lose messages: upgrade it")
    if job is None:  # Some engines do not show a job that this transaction has enqueued. No worker can have claimed it.
        return await workflows.signal(context, job_id, INBOX, inbox, tx) or None
    if (opened or decode_headers(job.headers).get(checkpoints.INBOX_HEADER)) != inbox:
        raise ValueError(
            f"job {job_id} was not enqueued with the inbox {inbox!r}, and no worker that declares it has run the job: "
            "declare it with @app.task(inbox=...), and send the message again once the job has run"
        )
    return True
