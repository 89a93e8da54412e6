"""The programs as Django tasks. Timeouts are an option of the backend, so there are two."""

from __future__ import annotations

from typing import Any

import django
from django.conf import settings

from worker.differential import programs

BACKENDS = {"default": None, "with_timeout": programs.TIMEOUT}

settings.configure(
    USE_TZ=True,
    TASKS={
        alias: {
            "BACKEND": "rota.contrib.django.RotaBackend",
            "OPTIONS": programs.OPTIONS
            | {"url": f"sqlite:///{alias}.db?durability=normal", "timeout": timeout, "modules": [__name__]},
        }
        for alias, timeout in BACKENDS.items()
    },
)
django.setup()

if django.VERSION >= (6,):
    from django.tasks import task
else:
    from django_tasks import task


@task
def run(key: str) -> Any:
    return programs.run(key)


@task
async def arun(key: str) -> Any:
    return await programs.arun(key)
