"""The recipes in the guide to groups and limits."""

from __future__ import annotations

import rota

from .helpers import Load


def test_two_shared_limits_both_apply(load: Load) -> None:
    app = rota.App("memory://")

    @app.task(queue="sms")
    def send() -> None: ...

    with app.testing() as jobs:
        load("guides/groups.md", "sms-day", app=app)
        app.enqueue_many(send.item() for _ in range(200))
        sent = []
        for _ in range(150):
            sent.append(app.drain())
            jobs.clock.advance(0.1)

    assert sent == [1] * 100 + [0] * 50


def test_middleware_pauses_one_task_without_using_its_attempts(load: Load) -> None:
    app, ran = rota.App("memory://"), []
    recipe = load("guides/groups.md", "PAUSED_TASKS", app=app)

    @app.task(max_attempts=1)
    def geocode() -> None:
        ran.append("geocode")

    @app.task
    def route() -> None:
        ran.append("route")

    with app.testing() as jobs:
        geocode.enqueue()
        for _ in range(3):
            route.enqueue()
            app.drain()
            jobs.clock.advance(600)
        recipe.PAUSED_TASKS.clear()
        app.drain()

    assert ran == ["route", "route", "route", "geocode"]
