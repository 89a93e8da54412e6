"""The workflow list."""

from __future__ import annotations

from typing import cast, get_args

from rota.admin.status import Status, job_status
from rota.client._async import workflow_lists
from rota.client.options import cursor
from rota.model.rows import WorkflowState
from rota.records import JobRecord
from rota.web.context import Context, Page

_PAGE_SIZE = 25  # Each waiting workflow costs a few queries.


async def workflow_list(context: Context) -> Page:
    """List the workflows that have not succeeded, newest first."""
    states = get_args(WorkflowState)
    state = cast("WorkflowState | None", context.choice("state", states))
    where = workflow_lists.WorkflowFilter.in_state(state)
    after = cursor(context.integer("after"))
    page = await workflow_lists.page(context.store.session, where, _PAGE_SIZE, after, brief=True)
    values = {
        "state": state,
        "states": states,
        "rows": [(job, await _status(context, job)) for job in page.jobs],
        "cursor": page.next,
    }
    return Page("workflows.html", "Workflows", values)


async def _status(context: Context, job: JobRecord) -> Status:
    """Summarize a workflow. The status has a time only if it ends at a known one."""
    status = job_status(job, context.now)._replace(at=None)
    if job.state != "pending":
        return status
    explanation = await context.store.queue(job.queue).explain(job.id)
    if job.attempts:
        return status._replace(at=explanation.until)
    reason = explanation.reason.removeprefix("it is ")
    return Status("Waiting", "info", reason[:1].upper() + reason[1:], explanation.until)
