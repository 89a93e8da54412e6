"""Rota's event transport against harel's, as the backlog grows."""

import itertools
from collections.abc import Iterator
from contextlib import ExitStack, closing
from functools import partial
from typing import Any

from harel.engine.transport import InMemoryTransport, PostgresTransport, RedisTransport, SqliteTransport
from harel.spec.states import Event

import rota
from bench import timing
from bench.network import delayed
from bench.servers import Server
from bench.workloads import Samples

BACKLOGS = {"Backlog of 1": 1, "Backlog of 10": 10, "Backlog of 100": 100, "Backlog of 10,000": 10_000}
NETWORK_BACKLOGS = {"network transport": 10}
BATCHES = {"10 groups": 10, "100 groups": 100}
GROUPS = [f"order-{index}" for index in range(10)]
EVENT = Event(kind="paid", data={"text": "x" * 100})


def open_rota(stack: ExitStack, url: str) -> Any:
    if url.startswith("memory"):
        return rota.InMemoryTransport()
    store = stack.enter_context(rota.open(f"{url}?create=true" if url.startswith("postgresql") else url))
    return store.transport("events")


def open_harel(stack: ExitStack, url: str) -> Any:
    factories = {
        "memory": InMemoryTransport,
        "sqlite": lambda: SqliteTransport(url.removeprefix("sqlite:///") + "-harel"),
        "redis": lambda: RedisTransport.from_url(url),
        "postgresql": lambda: PostgresTransport.from_dsn(url),
    }
    return stack.enter_context(closing(factories[url.partition(":")[0]]()))


def cycles_per_second(server: Server) -> Samples:
    """Publish, claim and ack one event at a time. The libraries alternate in short blocks."""
    return _cycles(server.reset(), BACKLOGS)


def network_cycles_per_second(server: Server) -> Samples:
    """Run the same cycles with a round trip of 1 ms to the server."""
    with delayed(server.reset()) as url:
        yield from _cycles(url, NETWORK_BACKLOGS)


def _cycles(url: str, backlogs: dict[str, int]) -> Samples:
    with ExitStack() as stack:
        contenders = {
            "Rota": (open_rota(stack, url), EVENT.model_dump(mode="json"), itertools.cycle(GROUPS)),
            "harel": (open_harel(stack, url), EVENT, itertools.cycle(GROUPS)),
        }
        waiting = 0
        for column, backlog in backlogs.items():
            # A cycle's own event is the last of the backlog.
            for transport, event, groups in contenders.values():
                for _ in range(waiting, backlog - 1):
                    transport.publish(next(groups), event)
            waiting = backlog - 1
            blocks = {name: partial(timing.block_rate, partial(_cycle, *each)) for name, each in contenders.items()}
            for name, rate in timing.take_turns(blocks).items():
                yield name, {column: rate}


def _cycle(transport: Any, event: Any, groups: Iterator[str]) -> None:
    transport.publish(next(groups), event)
    transport.ack(transport.claim("worker", 30))


def batched_events_per_second(server: Server) -> Samples:
    """Publish one event to each group, then claim and ack them all: in three batch calls, or one call at a time."""
    url, payload = server.reset(), EVENT.model_dump(mode="json")
    with ExitStack() as stack:
        transport = open_rota(stack, url)
        contenders = {
            "Rota": partial(_round_of_calls, transport, payload),
            "Rota (batches)": partial(_round_of_batches, transport, payload),
            "harel": partial(_round_of_calls, open_harel(stack, url), EVENT),
        }
        for column, count in BATCHES.items():
            groups = [f"order-{index}" for index in range(count)]
            blocks = {name: partial(timing.block_rate, partial(run, groups), count) for name, run in contenders.items()}
            for name, rate in timing.take_turns(blocks).items():
                yield name, {column: rate}


def _round_of_calls(transport: Any, event: Any, groups: list[str]) -> None:
    for group in groups:
        transport.publish(group, event)
    for _ in groups:
        transport.ack(transport.claim("worker", 30))


def _round_of_batches(transport: rota.Transport, event: Any, groups: list[str]) -> None:
    transport.publish_many([(group, event) for group in groups])
    assert transport.ack_batch(transport.claim_batch("worker", len(groups), 30)) == len(groups)
