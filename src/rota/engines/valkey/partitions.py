"""The partitions of a queue (L12). Each is a complete line, whose keys a cluster keeps on one server.

Their number is decided when the queue is created. Other processes know it, so it never changes.
"""

from __future__ import annotations

import json
import random
from collections.abc import Iterable, Sequence
from urllib.parse import unquote
from zlib import crc32

from rota.core.models import NewJob
from rota.core.rules import MAX_PARTITIONS
from rota.engines.base.statements import Statement, Steps
from rota.errors import TransactionError

GET = Statement("GET")

_TOGETHER = "rota:{store}:line:"


def key_prefix(queue: str) -> str:
    """Return what the names of a queue's keys begin with, unless it has partitions.

    A cluster keeps keys on one server that have the same text in braces. So the queues without partitions are together
    with their limits, schedules and batches.
    """
    return f"{_TOGETHER}{queue}:"


def list_prefixes(queue: str, count: int) -> list[str]:
    """Return the prefixes of all partitions."""
    if count == 1:
        return [key_prefix(queue)]
    quoted = queue.replace("%", "%25").replace("}", "%7D")
    return [f"rota:{{{quoted}.{partition}}}:" for partition in range(count)]


def id_step(prefix: str) -> int:
    """Return how far apart the ids of jobs are that are enqueued together. In partitions, they name the partition."""
    return 1 if prefix.startswith(_TOGETHER) else MAX_PARTITIONS


def queue_name(prefix: str) -> str:
    """Return the queue whose keys begin like this."""
    if prefix.startswith(_TOGETHER):
        return prefix.removeprefix(_TOGETHER).rpartition(":")[0]
    return unquote(prefix.removeprefix("rota:{").rpartition("}")[0].rpartition(".")[0])


def check_together(prefixes: Iterable[str], what: str) -> None:
    """Raise ``TransactionError`` if a cluster may keep these on several servers."""
    first, *others = dict.fromkeys(prefix.partition("}")[0].partition("{")[2] for prefix in prefixes)
    if others:
        raise TransactionError(
            f"{what} would change {first!r} and {others[0]!r} in one step, which may lie on different servers of the "
            "cluster, so nothing was changed: use one call for each, or queues without partitions"
        )


def read_prefixes(queue: str) -> Steps[list[str]]:
    """Return the prefixes of all partitions. A queue that was not created has one."""
    return (yield from find_prefixes(queue)) or [key_prefix(queue)]


def find_prefixes(queue: str) -> Steps[list[str]]:
    """Return the prefixes of all partitions, or nothing if the queue was not created."""
    options = yield GET, (f"{key_prefix(queue)}options",)
    return [] if options is None else list_prefixes(queue, json.loads(options).get("partitions", 1))


# -- Which partition has a job -----------------------------------------------------------------------------------------


def of_text(prefixes: Sequence[str], text: str) -> str:
    """Return the partition of a group, or of a key whose job has no group."""
    return prefixes[crc32(text.encode()) % len(prefixes)]


def of_id(prefixes: Sequence[str], job_id: int) -> str:
    """Return the partition that an id names."""
    return prefixes[job_id % MAX_PARTITIONS % len(prefixes)]


def of_job(prefixes: Sequence[str], job: NewJob) -> str | None:
    """Return where a new job has to go, or ``None`` for anywhere."""
    text = job.key if job.group is None else job.group
    return None if text is None else of_text(prefixes, text)


def split_jobs(prefixes: Sequence[str], jobs: Sequence[NewJob]) -> dict[str, list[int]]:
    """Return which of the jobs go to which partition. Those that can go anywhere stay together."""
    if len(prefixes) == 1 or not jobs:
        return {prefixes[0]: [*range(len(jobs))]}
    places = [of_job(prefixes, job) for job in jobs]
    anywhere = next(filter(None, places), None) or random.choice(prefixes)
    return _split(place or anywhere for place in places)


def split_ids(prefixes: Sequence[str], ids: Iterable[int]) -> dict[str, list[int]]:
    """Return the positions of the ids that belong to each partition."""
    return _split(of_id(prefixes, job_id) for job_id in ids)


def _split(places: Iterable[str]) -> dict[str, list[int]]:
    found: dict[str, list[int]] = {}
    for position, place in enumerate(places):
        found.setdefault(place, []).append(position)
    return found


def only(queue: str, found: Iterable[str]) -> str:
    """Return the partition of all jobs of a batch, or raise ``TransactionError`` if there are several."""
    first, *others = found
    if others:
        one, other = (prefix.rpartition(".")[2].partition("}")[0] for prefix in (first, others[0]))
        raise TransactionError(
            f"the groups or keys of these jobs belong to partitions {one} and {other} of queue {queue!r}, and a batch "
            "lies in one partition, so nothing was stored: make a batch for each group, or use a queue with one "
            "partition"
        )
    return first
