"""`rota enqueue --name TASK --app APP` applies the task's options."""

from __future__ import annotations

import runpy
from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Result, Shell
from support.scripts import write_files

SHOP = """
import math
from datetime import timedelta

import rota

app = rota.App({url!r}, modules=["billing"], task_defaults=dict(keep_dead=77))

@app.task(max_attempts=1, backoff=30, priority=4, expires=600, keep_done=60, keep_dead=900, aliases=["bill"])
def charge() -> None: ...

@app.task(max_attempts=math.inf, backoff=lambda attempt, error: 60, expires=timedelta(hours=1))
def remind() -> None: ...

@app.task
def count() -> int: ...

@app.task(max_attempts=1)
def predict(features: "numpy.ndarray") -> None: ...

@app.handler("raw")
def handle(job) -> None: ...
"""
BILLING = """
from shop import app

print("Loading billing")

@app.task(max_attempts=7)
def refund() -> None: ...
"""
CHARGE = {"max_attempts": 1, "backoff": 30, "priority": 4, "expires": 600, "keep_done": 60, "keep_dead": 900}
DEFAULTS = {"max_attempts": 3, "backoff": 5, "priority": 0, "expires": None, "keep_done": 0, "keep_dead": None}

Run = Callable[..., Result]


@pytest.fixture
def enqueue(shell: Shell, run_here: Run) -> Run:
    """A function that runs the command for a job name, with the shop's app."""
    write_files(shell.directory, {"shop.py": SHOP.format(url=shell.url), "billing.py": BILLING})

    def run(name: str, *flags: str, queue: str = "default") -> Result:
        return run_here("enqueue", queue, "{}", "--name", name, "--app", "shop", *flags)

    return run


def stored_options(shell: Shell, job_id: int | str) -> dict[str, Any]:
    with shell.open() as store:
        job = store.get_job(int(job_id))
    expires = job.expires_at and round(job.expires_at - job.enqueued_at)
    return {name: expires if name == "expires" else getattr(job, name) for name in DEFAULTS}


@pytest.mark.parametrize("name", ["charge", "remind", "count"])
def test_the_command_stores_what_the_task_does(shell: Shell, enqueue: Run, name: str) -> None:
    shop = runpy.run_path(str(shell.directory / "shop.py"))
    from_code = shop[name].enqueue().id
    shop["app"].close()

    result = enqueue(name)

    assert stored_options(shell, result.out) == stored_options(shell, from_code)
    assert result.err == ""


@pytest.mark.parametrize(
    ("option", "value"), [*((option, 9) for option in CHARGE), ("priority", 0), ("backoff", 0), ("keep_done", 0)]
)
def test_a_flag_overrides_one_option(shell: Shell, enqueue: Run, option: str, value: int) -> None:
    result = enqueue("charge", f"--{option.replace('_', '-')}", str(value))

    assert stored_options(shell, result.out) == CHARGE | {option: value}


@pytest.mark.usefixtures("enqueue")
def test_the_options_apply_to_a_file_under_an_alias_and_rota_app(shell: Shell, run_here: Run) -> None:
    shell.env["ROTA_APP"] = "shop"
    write_files(shell.directory, {"orders.jsonl": "{}\n{}\n"})

    ids = run_here("enqueue", "default", "--jsonl", "orders.jsonl", "--name", "bill", "--json").json

    assert [stored_options(shell, job_id) for job_id in ids] == [CHARGE, CHARGE]


def test_without_an_app_the_commands_defaults_apply(shell: Shell, run_here: Run) -> None:
    result = run_here("enqueue", "default", "{}", "--name", "charge", "--url", shell.url)

    assert (stored_options(shell, result.out), result.err) == (DEFAULTS, "")


@pytest.mark.parametrize("source", [["{}"], ["--jsonl", "orders.jsonl"]])
@pytest.mark.parametrize(
    ("queue", "flags", "limit"),
    [("jobs", [], 1), ("jobs", ["--max-attempts", "3"], 3), ("events", [], 1), ("unlimited", [], 1)],
)
def test_without_an_app_the_worker_applies_the_tasks_lower_limit(
    shell: Shell, run_here: Run, source: list[str], queue: str, flags: list[str], limit: int
) -> None:
    write_files(shell.directory, {"orders.jsonl": "{}\n"})
    with shell.open() as store:
        for name, attempts in ("events", 5), ("unlimited", None):
            store.transport(name, max_attempts=attempts).publish("other", {})
            store.queue(name).purge()
        app, seen = rota.App(store), []
        app.task(name="charge", queue=queue, max_attempts=1)(lambda: seen.append(rota.current_job().max_attempts))

        run_here("enqueue", queue, *source, "--name", "charge", "--group", "acme", "--url", shell.url, *flags)
        app.drain()

    assert seen == [limit]


def test_a_delay_beyond_the_tasks_expiry_is_refused(enqueue: Run) -> None:
    refused = enqueue("charge", "--delay", "1h")

    assert refused.code == ExitCode.USAGE
    assert "would expire before it can run" in refused.err
    assert enqueue("charge", "--delay", "1h", "--expires", "2h").out == "1\n"


def test_a_task_is_found_in_the_apps_modules(shell: Shell, enqueue: Run) -> None:
    assert stored_options(shell, enqueue("refund").out)["max_attempts"] == 7


def test_an_annotation_need_only_resolve_on_workers(shell: Shell, enqueue: Run) -> None:
    assert stored_options(shell, enqueue("predict").out)["max_attempts"] == 1


def test_an_unknown_task_is_enqueued_with_a_warning(shell: Shell, enqueue: Run) -> None:
    result = enqueue("chrage")

    assert result.err.endswith("Warning: found no @app.task 'chrage' in shop, so no task options apply.\n")
    assert stored_options(shell, result.out) == DEFAULTS


def test_a_raw_job_gets_no_warning(enqueue: Run, run_here: Run) -> None:
    for result in enqueue("resize", queue="raw"), run_here("enqueue", "default", "{}", "--app", "shop"):
        assert result.code == ExitCode.OK
        assert "Warning" not in result.err


@pytest.mark.parametrize("queue", ["default", "undeclared"])
@pytest.mark.parametrize("error", ["ImportError", "SystemExit"])
def test_a_failing_module_is_imported_once_and_its_error_is_shown(
    shell: Shell, enqueue: Run, queue: str, error: str
) -> None:
    write_files(shell.directory, {"billing.py": f"print('Loading billing')\nraise {error}('no stripe')"})

    result = enqueue("refund", queue=queue)

    assert result.err.count("Loading billing") == 1
    assert f"Importing its task modules failed: {error}: no stripe" in result.err
    assert stored_options(shell, result.out) == DEFAULTS
