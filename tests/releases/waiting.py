"""Jobs that wait, for the last release and this one. As a script, it carries out the commands that it is given.

With the command `narrow`, its types are those of an earlier deployment, which cannot read what the others store.
"""

import dataclasses
import logging
import sys

import pydantic

import rota

HOUR = 3600
COMMANDS = sys.argv[1:]
IS_NARROW = "narrow" in COMMANDS
Reference = int if IS_NARROW else int | str

app = rota.App(task_defaults={"keep_done": HOUR, "backoff": lambda attempt, error: HOUR})
go, paid = rota.Signal("go", bool), rota.Signal("paid", Reference)


@dataclasses.dataclass
class Line:
    sku: int
    count: int = 1


class Parcel(pydantic.BaseModel):
    lines: list[Line]
    express: bool = False


@dataclasses.dataclass
class Label:
    sku: int
    if not IS_NARROW:
        gift: bool = False


def record(task: str, effect: str) -> str:
    """Release 0.2.0 stores a longer digest for a module-level function with plain arguments, such as this one."""
    with open("events.log", "a") as log:
        log.write(f"{rota.__version__} {task} {effect}\n")
    return effect


def record_unless_starting(task: str, effect: str) -> str:
    if "start" in COMMANDS:
        raise ConnectionError("the provider is down")
    return record(task, effect)


def decline(task: str) -> None:
    raise rota.Fail(record(task, "decline"))


def step(effect: str) -> str:
    job = rota.current_job()
    return job.step(effect, record, job.name, effect)


def pause() -> None:
    assert rota.current_job().receive(go, timeout=HOUR)


@app.task(queue="children")
def reserve(task: str, line: Line) -> int:
    record(task, f"reserve-{line.sku}")
    return line.sku * line.count


@app.task(queue="children")
def pack(task: str, parcel: Parcel) -> int:
    record(task, f"pack-{len(parcel.lines)}")
    return len(parcel.lines) + 10 * parcel.express


@app.task
def stick(label: Label) -> str:
    return record("items", f"stick-{label.sku}")


@app.task
def price() -> Reference:
    return record("result", "price")


def gather_lines(queue: str) -> list[int]:
    job, lines = rota.current_job(), [Line(1), Line(2, 5), Line(3)]
    return job.gather("lines", [reserve.using(queue=queue).item(job.name, line) for line in lines])


def gather_parcels(queue: str) -> list[int]:
    job = rota.current_job()
    parcels = Parcel(lines=[Line(1)]), Parcel(lines=[Line(1), Line(2, 5)], express=True), Parcel(lines=[])
    return job.gather("parcels", [pack.using(queue=queue).item(job.name, parcel) for parcel in parcels])


# Workflows whose code stays the same


@app.task
def sleeping() -> list[str]:
    first = step("charge")
    rota.current_job().sleep("packing", HOUR, until=go)
    return [first, step("ship")]


@app.task
def retrying() -> list[str]:
    return [step("charge"), rota.current_job().step("ship", record_unless_starting, "retrying", "ship")]


@app.task
def compensating() -> str:
    try:
        rota.current_job().step("charge", decline, "compensating")
    except rota.StepFailed:
        pause()
    return step("release")


@app.task
def receiving() -> list[Reference]:
    return [step("charge"), rota.current_job().receive(paid, timeout=HOUR), step("ship")]


@app.task
def dataclass_items() -> list[int]:
    return gather_lines("children")


@app.task
def model_items() -> list[int]:
    return gather_parcels("children")


@app.task
def gathered() -> list[int]:
    """Its children run at once, so the other release finds both gathers finished."""
    results = [*gather_lines("default"), *gather_parcels("default")]
    pause()
    return results


@app.task
def changing() -> str:
    """The only workflow that deserves a warning."""
    value = rota.current_job().step("version", str, rota.__version__)
    pause()
    return value


# Jobs that do not fit narrow types


@app.task
def arguments(reference: Reference) -> str:
    return record("arguments", reference)


@app.task
def value() -> list[Reference]:
    def charge() -> Reference:
        return record("value", "charge")

    reference = rota.current_job().step("charge", charge)
    pause()
    return [reference, step("ship")]


@app.task
def result() -> list[Reference]:
    prices = rota.current_job().gather("prices", [price.item()])
    pause()
    return [*prices, step("ship")]


@app.task
def items() -> list[str]:
    labels = rota.current_job().gather("labels", [stick.item(Label(sku)) for sku in (1, 2)])
    pause()
    return [*labels, step("ship")]


def main() -> None:
    logging.basicConfig(filename="warnings.log", level=logging.WARNING)
    queue = app.store.queue("default")
    if "start" in COMMANDS:
        for name in COMMANDS[COMMANDS.index("start") + 1 :]:
            globals()[name].enqueue()
    if "wake" in COMMANDS:
        for job in queue.jobs("pending"):
            if job.name != "arguments":
                queue.signal(job.id, "go", True)
                queue.signal(job.id, "paid", "payment-1")
            queue.run_now(job.id)
    app.run(queues=["default"] if "start" in COMMANDS else None, burst=True)


if __name__ == "__main__":
    main()
