"""The forms of the actions in `rota.admin`. Each has a confirmation page and an equivalent CLI command.

To add one, write a function that builds an `ActionForm` from the fields, and register it in `ACTIONS`. Its key there
is both its URL, `/actions/<key>`, and the permission passed to `authorize`.
"""

from collections.abc import Callable

from rota.web.actions import jobs, queues, schedules, workflows
from rota.web.actions.base import ActionForm
from rota.web.context import Context
from rota.web.forms import Form

ACTIONS: dict[str, Callable[[Context, Form], ActionForm]] = {
    "cancel": jobs.cancel,
    "run-now": jobs.run_now,
    "signal": workflows.signal,
    "redrive": jobs.redrive,
    "update": jobs.update,
    "repair": workflows.repair,
    "rerun": workflows.rerun,
    "purge": jobs.purge,
    "pause": queues.pause,
    "resume": queues.resume,
    "configure": queues.configure,
    "schedule": schedules.change,
    "backfill": schedules.backfill,
    "batch": jobs.cancel_batch,
}
