"""The dashboard. Run it with `rota web`, or mount `rota.web.app(...)` in an ASGI application."""

from __future__ import annotations

import os

try:
    import jinja2  # noqa: F401
    from starlette.types import ASGIApp
except ImportError as error:
    raise ImportError(f"rota.web needs the package {error.name}: pip install 'rota-queue[web]'") from error

from rota import App, AsyncStore, Store
from rota.web.application import create_application
from rota.web.context import Dashboard
from rota.web.payloads import Redact
from rota.web.security import Authorize, check_token

__all__ = ["app"]


def app(
    store: str | Store | AsyncStore | App,
    *,
    authorize: Authorize,
    redact: Redact | None = None,
    metrics_token: str | None = None,
) -> ASGIApp:
    """Create the dashboard as an ASGI application.

    Args:
        store: An open store, or a URL or `rota.App` whose store is opened on the first request.
        authorize: A sync or async function `(request, action) -> bool`. The action is `"read"`, `"cancel"`,
            `"run-now"`, `"signal"`, `"redrive"`, `"update"`, `"repair"`, `"purge"`, `"pause"`, `"resume"`,
            `"configure"`, `"schedule"` or `"batch"`. The dashboard has no other access control. A sync function runs
            in a thread. To ask for a login, raise an `HTTPException` with its headers.
        redact: A function that takes a `JobRecord` and returns what to show and search in place of its arguments.
            Setting it also hides job results, and the arguments of schedules and Celery tasks. Defaults to the app's
            `redact`. Those of included apps apply as well.
        metrics_token: A bearer token that grants access to `/metrics` and nothing else. Defaults to the
            `ROTA_METRICS_TOKEN` environment variable. Users who may `"read"` need no token.

    Returns:
        An application that can be mounted at any path.

    Raises:
        TypeError: If `store` is not a URL, a store or an app, or `authorize` is not a function.
        ValueError: If the token has fewer than 16 characters.

    Example:
        ```python
        api = FastAPI()
        api.mount("/rota", rota.web.app(store, authorize=lambda request, action: is_admin(request)))
        ```
    """
    if not callable(authorize):
        raise TypeError(f"authorize must be a function (request, action) -> bool, got {authorize!r:.80}")
    metrics_token = metrics_token or os.environ.get("ROTA_METRICS_TOKEN")
    check_token(metrics_token, "metrics_token (ROTA_METRICS_TOKEN)")
    rota_app = store if isinstance(store, App) else App(store)
    redact = redact or rota_app._registry.redact  # noqa: SLF001
    return create_application(Dashboard(rota_app, authorize, redact, metrics_token))
