"""The dashboard's URLs.

Queue, group and task names go in the query string, never in the path, because they can contain `/` or be `..`.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from starlette.responses import Response

from rota.web.context import Context, Page
from rota.web.views import (
    actions,
    audit,
    batches,
    failures,
    job,
    jobs,
    overview,
    queues,
    schedules,
    search,
    tasks,
    workers,
    workflows,
)

type View = Callable[[Context], Awaitable[Page | Response]]

GET_ROUTES: dict[str, View] = {
    "/": overview.overview,
    "/queues": queues.queue_list,
    "/queues/detail": queues.queue_detail,
    "/queues/groups": queues.group_list,
    "/jobs": jobs.job_list,
    "/jobs/{id:int}": job.job_detail,
    "/tasks": tasks.task_list,
    "/tasks/detail": tasks.task_detail,
    "/failures": failures.failure_list,
    "/failures/redrive": failures.redrive,
    "/workflows": workflows.workflow_list,
    "/batches": batches.batch_list,
    "/schedules": schedules.schedule_list,
    "/schedules/detail": schedules.schedule_detail,
    "/workers": workers.worker_list,
    "/audit": audit.audit_log,
    "/search": search.search,
    "/actions/{action}": actions.confirm,
}
POST_ROUTES: dict[str, View] = {"/actions/{action}": actions.perform, "/actions/{action}/command": actions.command_line}
