"""Runs the operations of an engine on connections of its pool."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any, TypeVar

from rota.engines.base import driving
from rota.engines.base.driving import Interrupt, Pause, Waits
from rota.engines.base.pool import Place, Pool
from rota.engines.base.statements import Statement, Steps
from rota.errors import RotaError

T = TypeVar("T")

# Seconds between two tries of a statement. They double.
_FIRST_PAUSE, _LONGEST_PAUSE = 0.001, 0.1


class PoolRunner:
    """Runs operations. Each statement is atomic by itself."""

    pool: Pool

    def run(self, steps: Steps[T], *, reads: bool) -> T:
        """Run an operation in this thread."""
        result, interrupt = driving.run(self._perform(steps, reads))
        interrupt.end()
        return result

    async def run_async(self, steps: Steps[T], *, reads: bool) -> tuple[T, Interrupt]:
        """Run an operation on the running event loop."""
        return await driving.run_async(self._perform(steps, reads))

    def _perform(self, steps: Steps[T], reads: bool) -> Waits[T]:
        pool = self.pool
        place = yield from pool.take()
        if place.session is None:
            place = yield from self.connect_or_wait(pool, place, reads=reads)
        try:
            statement, values = next(steps)
            while True:
                try:
                    reply = yield from self.execute(place, statement, values, reads)
                except RotaError as error:
                    # Some operations go on without an answer.
                    statement, values = steps.throw(error)
                else:
                    statement, values = steps.send(reply)
        except StopIteration as end:
            result: T = end.value
            return result
        finally:
            pool.give(place)

    def connect_or_wait(self, pool: Pool, place: Place, *, reads: bool) -> Waits[Place]:
        """Return this place, or another one if the server accepts no more connections."""
        yield from ()
        return place

    def execute(self, place: Place, statement: Statement, values: Sequence[Any], reads: bool) -> Waits[Any]:
        """Run a statement, as often as it takes, and return the server's answer."""
        raise NotImplementedError


def pause_after(tries: int) -> Pause:
    """Return the pause before a statement is tried again."""
    return Pause(min(_FIRST_PAUSE * 2**tries, _LONGEST_PAUSE) * random.uniform(0.5, 1))
