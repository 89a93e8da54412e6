"""How deletions are divided into calls, each of which blocks the server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

import rota
from rota import JobSpec
from rota.testing import ManualClock
from support.valkey import Server


@pytest.fixture(scope="module")
def server() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


def test_a_batch_is_cancelled_in_one_call(server: Server) -> None:
    """A worker could start a member between two calls. Contract: B3."""
    with rota.open(server.url()) as store:
        queue = store.queue("many")
        batch = queue.start_batch(range(1_001), then=JobSpec("callback"))

        assert server.count_calls(lambda: store.session.engine.batches.cancel(batch.id)) == 1
        assert queue.jobs() == []


@pytest.mark.long
@pytest.mark.parametrize("operation", ["sweep", "purge", "cancel_batch", "cancel_children", "purge_children"])
def test_a_call_deletes_at_most_32_mib(server: Server, operation: str) -> None:
    """Contract: Q14."""
    clock = ManualClock()
    with rota.open(server.url(), clock=clock) as store:
        queue = store.queue(operation, keep_done=60)
        batch = queue.start_batch([0] * 5 + ["x" * 1_000_000] * 40, then=JobSpec(0, queue="callbacks"))
        engine = queue.context.engine
        while operation in ("sweep", "purge_children") and (job := queue.claim_one()):
            job.ack()
        clock.advance(61)
        delete = {
            "sweep": engine.sweep,
            "purge": queue.purge,
            "cancel_batch": batch.cancel,
            "cancel_children": lambda: engine.cancel_children(batch.id),
            "purge_children": lambda: [engine.purge_children([batch.id]) for _ in range(2)],
        }[operation]
        server.execute("CONFIG", "SET", "slowlog-log-slower-than", 0, "slowlog-max-len", 10_000)
        server.execute("SLOWLOG", "RESET")

        delete()

        commands = [entry[3] for entry in server.execute("SLOWLOG", "GET", -1)]
        assert sum(command[0] == b"HDEL" and command[1].endswith(b":payloads") for command in commands) == 2
        assert queue.jobs() == []
