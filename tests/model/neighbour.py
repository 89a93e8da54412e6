"""A second queue beside the random traces, which they must not disturb.

It uses their groups and unique keys, and has a model of its own that knows nothing of them.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from model.adapter import Clock, Difference
from model.checker import Checker
from rota.engines.protocol import Engine
from rota.utils.units import DAY, SECOND

SOON = SECOND  # Before the first trace starts.
LATER = 30 * DAY  # After about 2,500 traces.


@contextmanager
def neighbour(engine: Engine, clock: Clock, *, transport: bool) -> Iterator[None]:
    """Fill a queue with jobs in every state. Raise `Difference` if the block changes its contents or behaviour."""
    checker = Checker(engine, clock, {"transport": True} if transport else {"max_running_per_group": 1})
    _fill(checker)
    checkpoints = sorted(checker.actual.queue.checkpoints(list(checker.actual.labels)))
    yield
    try:
        if sorted(checker.actual.queue.checkpoints(list(checker.actual.labels))) != checkpoints:
            raise Difference("its checkpoints differ")
        _use(checker)
    except Difference as difference:
        raise Difference(f"the traces have changed another queue: {difference}") from difference


def _fill(checker: Checker) -> None:
    claimed = [
        ({"group": "a", "keep_done": SOON}, {"outcome": "ack"}),
        ({"group": "b", "keep_done": LATER, "unique_key": "k", "unique_for": LATER}, {"outcome": "ack"}),
        ({"group": "c", "keep_dead": SOON}, {"outcome": "fail"}),
        ({"group": "d", "keep_dead": LATER}, {"outcome": "fail"}),
        ({"group": "a", "visibility": LATER, "unique_key": "l", "unique_for": 0}, None),
        ({"group": "b", "visibility": SOON}, None),
        ({"group": "c", "visibility": SOON, "max_attempts": 1}, None),
        ({"group": "d"}, {"outcome": "retry", "delay": SOON}),
    ]
    for job, (options, settlement) in enumerate(claimed, 1):
        checker.enqueue(job, **options)
        checker.claim("ada")
        checker.start_workflow(job)
        if settlement:
            checker.settle({"job": job, **settlement})
    waiting = [{"expires": SOON}, {}, {"delay": SOON}, {"expires": LATER}, {"delay": LATER}]
    specs = [{"group": group, **options} for options in waiting for group in "abcd"]
    checker.enqueue_many(*({"job": job, **spec} for job, spec in enumerate(specs, 10)))
    checker.pause("c", until=SOON)
    checker.pause("d")


def _use(checker: Checker) -> None:
    checker.inspect()
    checker.enqueue_many({"job": 30, "group": "a", "unique_key": "k"}, {"job": 31, "group": "b", "unique_key": "l"})
    checker.heartbeat(5, 6, 7)
    checker.sweep()
    checker.claim("ada", n=100)
    checker.resume("d")
    checker.at(LATER + DAY)
    while claims := checker.claim("ada", n=100).claims:
        checker.settle(*({"outcome": "ack", "job": claim.id} for claim in claims))
    checker.sweep()
    checker.inspect()
    checker.purge()
