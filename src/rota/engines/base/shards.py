"""Partial outages, in which only some shards of a cluster are down."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

from rota.errors import EngineUnavailable

may_skip_shards: ContextVar[bool] = ContextVar("rota_may_skip_shards", default=False)


class ShardUnavailable(EngineUnavailable):
    """A node of a cluster is down, while others may still be up."""


@contextmanager
def partial_reads() -> Iterator[None]:
    """Make queries treat the partitions of an unreachable shard as empty. Tell the user which shards those are."""
    token = may_skip_shards.set(True)
    try:
        yield
    finally:
        may_skip_shards.reset(token)
