"""Middleware for the tasks in `processes`, which does not import this module."""

from __future__ import annotations

from collections.abc import Iterator

import rota

from .processes import app, sessions


@app.around
def session() -> Iterator[None]:
    sessions.append(f"session of job {rota.current_job().id}")
    yield
