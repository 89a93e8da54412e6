"""Enqueueing."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rota.core.models import EnqueueResult, NewJob
from rota.engines.base.statements import Steps
from rota.engines.valkey import partitions
from rota.engines.valkey.keyspace import Keyspace
from rota.engines.valkey.records import encode_spec
from rota.engines.valkey.replies import check_reply


def enqueue(keyspace: Keyspace, queue: str, prefixes: list[str], jobs: Sequence[NewJob]) -> Steps[list[EnqueueResult]]:
    """Store all of the jobs in one call, whichever partitions they belong to."""
    split = partitions.split_jobs(prefixes, jobs)
    keyspace.require_same_slot(split, "enqueue_many")
    parts = [
        {"prefix": prefix, "specs": [encode_spec(jobs[index]) for index in indexes]}
        for prefix, indexes in split.items()
    ]
    reply = yield keyspace.call("enqueue", next(iter(split)), partitions=parts)
    return partitions.restore_order(split, decode_results(queue, reply))


def decode_results(queue: str, reply: Sequence[Any]) -> list[EnqueueResult]:
    """Decode the reply of a function that enqueues, or raise the reason for its rejection."""
    return [EnqueueResult(job_id, bool(is_duplicate)) for job_id, is_duplicate in check_reply(queue, reply)]
