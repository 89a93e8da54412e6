"""A workflow for the tests of the CLI and the dashboard."""

from datetime import timedelta

import rota


def start_review(store: rota.Store) -> tuple[rota.App, rota.Result[bool | None]]:
    """Run a workflow through a step and a gather, until it waits for the signal "approved"."""
    app = rota.App(store)

    @app.task
    def encode(height: int) -> str:
        return f"{height}p.mp4"

    @app.task
    def publish(video: int) -> bool | None:
        job = rota.current_job()
        heights = job.step("probe", lambda: [720, 1080])
        job.gather("encode", [encode.item(height) for height in heights])
        return job.receive(rota.Signal("approved", bool), timeout=timedelta(days=3))

    result = publish.enqueue(7)
    app.drain()
    return app, result
