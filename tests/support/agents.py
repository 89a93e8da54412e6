"""Workflows with inboxes, versions, step options and DAGs, for the tests of what operators see."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import rota
from support.workflows import drain_in_thread, refuse

CHAT = rota.Inbox("chat", str)
PIPELINE = {
    "orders": [],
    "fails": [],
    "slow": [],
    "join": ["orders", "fails"],
    "report": ["join", "orders"],
    "mail": ["slow"],
}


def start_chat(store: rota.Store, **options: Any) -> tuple[rota.App, rota.Result[list[str]]]:
    """Run a workflow until it waits for a message. It returns those that it has read."""
    app = rota.App(store)
    result = app.task(converse, name="chat", inbox=CHAT, **options).enqueue()
    drain_in_thread(app)
    return app, result


def converse() -> list[str]:
    job, read = rota.current_job(), list[str]()
    while (message := job.receive(CHAT, timeout=600)) not in (None, "bye"):
        read.append(job.step(f"turn {len(read)}", str, message))
    return read


def start_dag(store: rota.Store, after: Mapping[str, list[str]] = PIPELINE, **options: Any) -> rota.Result[None]:
    """Run a DAG as far as it goes. The node "fails" dies, and "slow" is delayed."""
    app = rota.App(store)

    @app.task(name="node")
    def node(name: str) -> str | None:
        return refuse() if name == "fails" else name

    @app.task(name="pipeline", **options)
    def pipeline() -> None:
        items = {name: node.using(delay=3600 if name == "slow" else 0).item(name) for name in after}
        rota.current_job().dag("etl", items, after=after)

    result = pipeline.enqueue()
    drain_in_thread(app)
    return result


def start_spender(store: rota.Store) -> tuple[rota.App, rota.Result[None]]:
    """Run a workflow until its second step waits for the quota "tokens:acme"."""
    app = rota.App(store)
    store.set_limit("tokens:acme", rate="10/h")

    @app.task(name="spender")
    def spender() -> None:
        job = rota.current_job()
        with job.step_options(spend={"tokens:acme": 100}):
            job.step("first", int)
            job.step("second", int)
        raise rota.Snooze(600)

    result = spender.enqueue()
    drain_in_thread(app)
    return app, result


def start_flaky(store: rota.Store) -> rota.Result[None]:
    """Run a workflow until its step "ask" has used one of three attempts."""
    app = rota.App(store)

    @app.task(name="flaky")
    def flaky() -> None:
        with rota.current_job().step_options(max_attempts=3, backoff=600):
            rota.current_job().step("ask", int, "not a number")

    result = flaky.enqueue()
    drain_in_thread(app)
    return result


def finish_article(store: rota.Store, *, is_undone: bool = False) -> tuple[rota.App, rota.Result[None], list[str]]:
    """Run the steps "research", "outline", "draft" and "edit". With `is_undone`, a compensation follows."""
    app, calls = rota.App(store), list[str]()

    @app.task(name="article", keep_done=3600)
    def article() -> None:
        job = rota.current_job()
        for name in "research", "outline", "draft", "edit":
            job.step(name, calls.append, name)
        if is_undone:
            try:
                job.step("publish", refuse)
            except rota.StepFailed:
                job.step("retract", calls.append, "retract")

    result = article.enqueue()
    drain_in_thread(app)
    return app, result, calls
