"""Ending a cancelled async workflow whose branches are still cleaning up."""

from __future__ import annotations

import asyncio
import sys

from rota.tasks.workflows.run import BRANCH_INTERVAL, Run


async def finish(run: Run) -> None:
    """Wait for the branches that outlive a cancelled workflow's function, and raise if one of them fails.

    `asyncio.gather` leaves them behind at the first `Cancelled`. Ending the job then would lose their compensation.
    """
    raised = sys.exception()
    if not run.is_cancelled or isinstance(raised, asyncio.CancelledError):
        return
    ended_earlier = {task for task in run.branch_tasks if task.done()}
    while run.has_live_branches and not run.job.lost.is_set():  # noqa: ASYNC110 (time ends it too)
        await asyncio.sleep(BRANCH_INTERVAL)
    if raised is not None and not run.is_cancellation(raised):
        return  # The function's own error comes first.
    for task in run.branch_tasks - ended_earlier:
        error = task.exception() if task.done() and not task.cancelled() else None
        if error is not None and not run.is_cancellation(error):
            raise error
