"""Tasks that both releases can run, whose jobs only this one can create. As a script, it runs one of its commands."""

import sys
from datetime import UTC, datetime

import rota

app = rota.App(task_defaults={"keep_done": 3600})
app.queue("metered", limits=["api"])


def record(task: str, effect: str) -> str:
    with open("events.log", "a") as log:
        log.write(f"{rota.__version__} {task} {effect}\n")
    return effect


@app.task
def node(name: str) -> str:
    return record("node", name)


@app.task(queue="parents")
def pipeline() -> str:
    nodes = {"a": node.item("a"), "b": node.item}
    return rota.current_job().dag("etl", nodes, after={"b": ["a"]})["b"]


@app.task
def article() -> list[str]:
    return [rota.current_job().step(name, record, "article", name) for name in ("research", "draft")]


@app.task
def report() -> None:
    record("report", "backfilled")


@app.task(queue="metered")
def metered() -> None:
    rota.current_job().spend("api", 50)


@app.task(queue="parents")
def spender() -> None:
    job = rota.current_job()
    with job.step_options(spend={"tokens": 100}):
        job.step("first", int)
        job.step("second", int)


@app.task
def talk(cut: bool) -> None:
    for _ in range(4):
        rota.current_job().emit("x" * 2**19)
    if cut:
        rota.current_job().emit("x" * 2**24)


def start() -> None:
    store = app.store
    store.set_limit("api", rate="10/h")
    store.set_limit("tokens", rate="10/h")
    done = article.enqueue()
    talk.enqueue(False), talk.enqueue(True), spender.enqueue()
    app.drain()
    store.rerun(done.id, from_step="draft")
    store.schedules.put("report", "@yearly", report.item())
    store.schedules.backfill("report", datetime(2020, 1, 1, tzinfo=UTC), datetime(2020, 2, 1, tzinfo=UTC))
    metered.enqueue(), pipeline.enqueue()
    app.run(queues=["parents"], burst=True)


def work() -> None:
    app.run(queues=["default", "metered"], burst=True)


def read() -> None:
    """Read the streams, and show every job to an operator."""
    from rota.cli import main

    for job in app.store.queue("default").jobs(where=rota.JobFilter(name="talk")):
        try:
            record("talk", str(len(list(talk.get_result(job.id).stream()))))
        except rota.PayloadError:
            record("talk", "cut")
    for queue in "default", "parents":
        for job in app.store.queue(queue).jobs():
            assert main(["show", str(job.id)]) == main(["explain", str(job.id)]) == 0
    assert main(["workflows"]) == main(["limit"]) == 0


def finish() -> None:
    app.drain()


if __name__ == "__main__":
    for command in sys.argv[1:]:
        globals()[command]()
