"""``AsyncJob``. ``tools/make_sync.py`` writes its sync form."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from rota.client.job_base import JobBase
from rota.client.transaction_base import Tx, in_transaction
from rota.core.models import PauseScope
from rota.core.units import Duration

if TYPE_CHECKING:
    from rota.client._async.queue import AsyncQueue, Error


class AsyncJob(JobBase):
    """A claim: the job, and the right to work on it until ``claim_expires_at``.

    The calls that end or renew the claim return ``False`` and change nothing if it is no longer valid. With ``tx=``
    they raise ``LeaseLost`` instead. Contract: Q6, Q7, X3.
    """

    __slots__ = ()
    _queue: AsyncQueue

    async def ack(self, result: Any = None, *, tx: Tx = None) -> bool:
        """End the job as done. It is kept with its result for ``keep_done`` seconds."""
        queue, claim = self._queue, self._claim
        if result is not None or tx is not None or in_transaction():
            return await queue.ack(self, result, tx=tx)
        # The same in the usual case.
        valid = await queue._alone.call(queue._engine.ack, claim)
        notifier = queue._core.notifier
        if valid and (notifier._waiters or notifier.reaches_others):
            if claim.group is None:
                # Its end makes no other job claimable.
                notifier.wake(claim.id)
            else:
                notifier.wake(queue._address, claim.id)
        return valid

    async def retry(
        self,
        error: Error | None = None,
        delay: Duration | None = None,
        *,
        pause: PauseScope | None = None,
        tx: Tx = None,
    ) -> bool:
        """Run the job again after ``delay`` seconds, or else after the backoff. It dies if no attempt is left.

        ``pause="group"`` or ``"queue"`` starts no other job of its group or queue until then either. Contract: R4.
        """
        return await self._queue.retry(self, error, delay, pause=pause, tx=tx)

    async def fail(self, error: Error | None = None, *, tx: Tx = None) -> bool:
        """Make the job a dead letter now."""
        return await self._queue.fail(self, error, tx=tx)

    async def release(self, *, delay: Duration | None = None, pause: PauseScope | None = None, tx: Tx = None) -> bool:
        """Give the job back without using an attempt, ready as before or after ``delay`` seconds.

        ``pause`` does what it does for ``retry``, and needs a ``delay``.
        """
        return await self._queue.release(self, delay=delay, pause=pause, tx=tx)

    async def heartbeat(self, extend: Duration | None = None, *, tx: Tx = None) -> bool:
        """Set the deadline to ``extend`` seconds from now, or else to the visibility of this claim."""
        return await self._queue.heartbeat(self, extend, tx=tx)
