"""Confirming and performing actions."""

from __future__ import annotations

from starlette.exceptions import HTTPException
from starlette.responses import RedirectResponse, Response

from rota.errors import RotaError
from rota.web.actions import ACTIONS, Action
from rota.web.context import Context, Page
from rota.web.flash import Flash, set_flash
from rota.web.forms import Form, read_form
from rota.web.security import check_csrf


async def confirm(context: Context) -> Page:
    """Ask the user to confirm an action."""
    form = Form(context.request.query_params.multi_items())
    return await _confirmation_page(context, _build_action(context, form), form)


async def perform(context: Context) -> Page | Response:
    """Perform an action, record it in the audit log, and redirect."""
    check_csrf(context.request)
    name = context.request.path_params["action"]
    if not await context.is_allowed(name):
        raise HTTPException(403, f"Nothing was changed: you do not have the “{name}” permission.")
    form = await read_form(context.request)
    action = _build_action(context, form)
    try:
        message, job_ids = await action.run(context.store)
    except ValueError as error:
        return await _confirmation_page(context, action, form, error)
    context.dashboard.cache.clear()
    try:
        await context.store.log_action(
            context.user, action.command.format(), queue=action.queue, outcome=message, ids=job_ids
        )
    except RotaError as error:
        message += f" The audit log could not be updated: {error}"
    response = RedirectResponse(context.url(action.next_page.path, **action.next_page.query), 303)
    set_flash(context, response, Flash(message, context.command_line(action.command)))
    return response


def _build_action(context: Context, form: Form) -> Action:
    name = context.request.path_params["action"]
    if name not in ACTIONS:
        raise HTTPException(404, f"Unknown action “{name}”.")
    try:
        return ACTIONS[name](form)
    except ValueError as error:
        raise HTTPException(400, f"Nothing was changed: {error}.") from None


async def _confirmation_page(context: Context, action: Action, form: Form, error: ValueError | None = None) -> Page:
    try:
        preview = await action.preview(context.store) if action.preview else None
    except ValueError as invalid:
        preview, error = None, invalid
    values = {
        "action": action,
        "command": context.command_line(action.command),
        "form": form,
        "error": error,
        "preview": preview,
        "is_allowed": await context.is_allowed(context.request.path_params["action"]),
    }
    title = f"{action.verb} {action.subject}?"
    return Page("confirm.html", title, values, auto_refresh=False, status=400 if error else 200)
