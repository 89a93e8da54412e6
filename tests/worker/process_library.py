"""A library of tasks that `process_app` includes."""

from __future__ import annotations

import os

import rota

library = rota.App()


@library.task(queue="shared", processes=True)
def library_task() -> tuple[int, str]:
    return os.getpid(), library.store.url
