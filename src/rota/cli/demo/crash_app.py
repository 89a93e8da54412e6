"""The app that the workers of `rota demo` run."""

import asyncio
import logging
import time

import rota

app = rota.App()
# Short leases let the survivors take over a killed worker's jobs within seconds.
app.queue("demo", concurrency=8, visibility=2)
# The demo reports the recovered jobs itself, and this warning would break up its progress bar.
logging.getLogger("rota.worker").addFilter(lambda record: getattr(record, "event", None) != "jobs_redelivered")


@app.handler("demo")
async def simulate_work(job: rota.AsyncJob) -> dict[str, float]:
    """Return when the job ran, so that the demo can verify the order."""
    started_at = time.time()
    await asyncio.sleep(0.05)
    return {"started_at": started_at, "finished_at": time.time()}
