"""One-time messages that report an action's outcome on the next page."""

from __future__ import annotations

import json
from typing import NamedTuple
from urllib.parse import quote, unquote

from starlette.responses import Response

from rota.web.context import Context

_COOKIE = "rota-flash"
_MAX_COOKIE_LENGTH = 3_500  # Browsers drop cookies over 4 KiB.


class Flash(NamedTuple):
    """An action's outcome and its equivalent command."""

    message: str
    command: str | None


def set_flash(context: Context, response: Response, flash: Flash) -> None:
    """Attach a message to a redirect."""
    value = quote(json.dumps(flash))
    if len(value) > _MAX_COOKIE_LENGTH:
        value = quote(json.dumps(Flash(flash.message[:200], None)))
    response.set_cookie(_COOKIE, value, max_age=60, path=context.url("/"), httponly=True)


def get_flash(context: Context) -> Flash | None:
    """Return the pending message, if any."""
    try:
        return Flash(*json.loads(unquote(context.request.cookies.get(_COOKIE, ""))))
    except ValueError, TypeError:
        return None


def clear_flash(context: Context, response: Response) -> None:
    """Remove a message that has been shown."""
    response.delete_cookie(_COOKIE, path=context.url("/"), httponly=True)
