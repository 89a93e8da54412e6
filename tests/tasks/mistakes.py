# pyright: strict, reportUnnecessaryTypeIgnoreComment=true
"""Lines that mypy and pyright must reject.

Each ignored line is an error in both: a checker that finds nothing there reports the comment as unnecessary. So this
file passes exactly when both checkers find all mistakes. The messages are those of mypy.
"""

from __future__ import annotations

from datetime import date

import rota
import rota.contrib.django
from tasks.example import app, build_report, mailer, send_receipt

MONTH = date(2026, 12, 1)

# Names

# Module has no attribute "curent_job"; maybe "current_job" or "CurrentJob"?
rota.curent_job()  # type: ignore[attr-defined]

# Module has no attribute "get_ap"; maybe "get_app"?
rota.contrib.django.get_ap()  # type: ignore[attr-defined]

# Arguments

# Argument 1 to "enqueue" of "Enqueuer" has incompatible type "str"; expected "int"
send_receipt.enqueue("42")  # type: ignore[arg-type]

# Missing positional argument "order" in call to "enqueue" of "Enqueuer"
send_receipt.enqueue()  # type: ignore[call-arg]

# Too many positional arguments for "enqueue" of "Enqueuer"
build_report.enqueue("ada", MONTH)  # type: ignore[call-arg]

# Argument "month" to "item" of "Enqueuer" has incompatible type "str"; expected "date"
build_report.item("ada", month="2026-12")  # type: ignore[arg-type]

# Options

# Unexpected keyword argument "delay" for "enqueue" of "Enqueuer"
send_receipt.enqueue(42, delay=60)  # type: ignore[call-arg]

# Argument "dealy" to "using" of "Enqueuer" has incompatible type "int"; expected "Never"
send_receipt.using(dealy=60).enqueue(42)  # type: ignore[arg-type]

# "Enqueuer[[int], None]" not callable
send_receipt.using(delay=60)(42)  # type: ignore[operator]

# No overload variant of "task" of "App" matches argument type "str"
app.task(retry_on="ConnectionError")  # type: ignore[call-overload]

# Schedules and batches

# Argument 2 to "schedule" of "App" has incompatible type "Task[[int], None, None]"; expected "JobSpec[Any]"
app.schedule("0 7 * * *", send_receipt)  # type: ignore[arg-type]

# Missing positional argument "order" in call to "item" of "Enqueuer"
app.schedule("0 7 * * *", send_receipt.item())  # type: ignore[call-arg]

# Results and resources

# "Report" has no attribute "sum"
print(build_report.enqueue("ada", month=MONTH).get(30).sum)  # type: ignore[attr-defined]

# "Mailer" has no attribute "post"
mailer().post("ada@example.org")  # type: ignore[attr-defined]

# Argument 1 to "override" of "Resource" has incompatible type "None"; expected "Mailer"
mailer.override(None)  # type: ignore[arg-type]

# Missing and superfluous awaits


async def page() -> None:
    # Value of type "Coroutine[Any, Any, Result[Report]]" must be used. Are you missing an await?
    build_report.aenqueue("ada", month=MONTH)  # type: ignore[unused-coroutine]

    # Incompatible types in "await" (actual type "Result[None]", expected type "Awaitable[Any]")
    await send_receipt.enqueue(42)  # type: ignore[misc]

    # Value of type "Coroutine[Any, Any, Report]" must be used. Are you missing an await?
    build_report("ada", month=MONTH)  # type: ignore[unused-coroutine]


# Micro-batches


@app.microbatch(size=10, queue="lengths")
def measure(texts: list[str]) -> list[int | Exception]:
    return [len(text) for text in texts]


@app.microbatch(size=10, queue="lengths")
async def index(texts: list[str]) -> None: ...


length: int = measure.enqueue("text").get(30)

# Argument 1 to "enqueue" of "Enqueuer" has incompatible type "list[str]"; expected "str"
measure.enqueue(["text"])  # type: ignore[arg-type]

# Argument 1 to "enqueue" of "Enqueuer" has incompatible type "int"; expected "str"
index.enqueue(1)  # type: ignore[arg-type]
