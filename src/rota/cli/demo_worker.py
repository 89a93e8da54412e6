"""The app of ``rota demo``. ``rota run rota.cli.demo_worker`` runs it."""

from __future__ import annotations

import asyncio
import time

import rota

app = rota.App()
# With a short visibility, other workers take over the jobs of a killed worker within two seconds.
app.queue("demo", concurrency=8, visibility=2)


@app.handler("demo")
async def handle(job: rota.AsyncJob) -> dict[str, float]:
    """Work for a moment, and return when that was."""
    started_at = time.time()
    await asyncio.sleep(0.01)
    return {"started_at": started_at, "finished_at": time.time()}
