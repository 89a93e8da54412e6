"""A library of ``in_processes``, with a task that runs in another process, too."""

from __future__ import annotations

import os

import rota

library = rota.App()


@library.task(queue="shared", processes=True)
def of_library() -> tuple[int, str]:
    return os.getpid(), library.store.queue("shared").session.engine.url
