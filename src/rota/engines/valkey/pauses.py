"""The pause of the whole store.

It is one value in the store's slot. In a cluster, each partition needs a copy in its own. A pause or resume writes the
value and then lists the partitions, and a new queue is listed before it reads the value, so at least one of the two
sees the other. A sweep catches up a partition that was unreachable.
"""

from __future__ import annotations

from rota.engines.base.pipeline import PIPELINE, gather
from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.keyspace import Keyspace
from rota.errors import EngineUnavailable, OutcomeUnknown
from rota.model import rules

_HGET = Statement("HGET")


def publish(keyspace: Keyspace) -> Steps[None]:
    """Bring every partition up to date, and wake the workers of every queue.

    Raises:
        OutcomeUnknown: If a shard is unreachable. The others have been changed.
    """
    queues = yield from keyspace.list_queues(include_unused=True)
    prefixes = [prefix for queue in queues for prefix in keyspace.cached_partitions(queue)]
    results = yield from gather([copy_to(keyspace, prefix) for prefix in prefixes])
    yield PIPELINE, [keyspace.call("wake_workers", prefix) for prefix in prefixes]  # Workers also poll.
    for error in results:
        if isinstance(error, EngineUnavailable | OutcomeUnknown):
            raise OutcomeUnknown(
                f"the change has not reached every shard ({error}): repeat it once they are all up"
            ) from error
        if isinstance(error, Exception):
            raise error


def copy_to(keyspace: Keyspace, prefix: str) -> Steps[None]:
    """Repeat until a partition has the store's pause, which another client may be changing."""
    while keyspace.is_cluster and not prefix.startswith(keyspace.store_prefix):
        stored = yield _HGET, (f"{prefix}meta", "store_pause")
        wanted = yield _HGET, (f"{keyspace.queue_prefix(rules.BINDINGS_QUEUE)}pauses", "")
        if wanted == stored:
            return
        yield keyspace.call("copy_store_pause", prefix, pause=wanted)
