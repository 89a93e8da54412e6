"""`rota stats`, `top`, `workers` and `audit`."""

from __future__ import annotations

import getpass
import json
import os
import signal
import termios
import time
from collections.abc import Callable

import pytest

import rota
from rota.cli.errors import ExitCode
from rota.model.rows import NewMetric, WorkerReport
from rota.testing import ManualClock
from rota.utils.units import MICROSECONDS
from support import dashboard
from support.cli import Cli, Shell, Terminal
from support.wait import WAIT_TIMEOUT, until


def test_stats_lists_all_queues(cli: Cli, store: rota.Store) -> None:
    store.queue("mail").enqueue(1)
    store.queue("mail").enqueue(2, delay=3600)
    store.transport("orders").publish("ada", "created")
    store.queue("orders").pause(reason="stocktaking")

    heads, mail, orders = cli.ok("stats").out.splitlines()
    assert heads.split("  ")[0] == "QUEUE"
    assert mail.split()[:5] == ["mail", "2", "0", "0", "0"]
    assert orders.endswith("stocktaking")
    document = cli.ok("stats", "--json").json
    assert [(item["queue"], item["pending"], item["paused"]) for item in document] == [
        ("mail", 2, False),
        ("orders", 1, True),
    ]
    assert [item["queue"] for item in cli.ok("stats", "orders", "--json").json] == ["orders"]


def test_stats_counts_successes_of_a_drained_queue(cli: Cli, store: rota.Store) -> None:
    app = rota.App(store)
    app.handler("mail")(lambda job: None)
    store.queue("mail").enqueue_many(range(25))
    app.run(burst=True)

    assert cli.ok("stats").out.splitlines()[1].split() == ["mail", "0", "0", "0", "0", "25"]
    (stats,) = cli.ok("stats", "--json").json
    assert (stats["done"], stats["retained"]) == (25, 0)


def test_stats_time_range(cli: Cli, url: str) -> None:
    with rota.open(url, clock=ManualClock(time.time() - 86_400)) as store:
        store.session.engine.monitoring.report(WorkerReport("w", None, [], [NewMetric("mail", None, 7, 0, 0, 0)]))

    assert cli.ok("stats", "mail", "--json").json[0]["done"] == 0
    assert cli.ok("stats", "--since", "7d", "--json").json[0]["done"] == 7
    assert cli("stats", "--since", "8d").code == ExitCode.USAGE


def test_stats_of_an_empty_store(cli: Cli) -> None:
    assert cli.ok("stats").out.startswith("No queues in ")
    assert cli.ok("stats", "--json").json == []


def test_stats_shows_rate_limiting(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", rate="1/h")
    queue.enqueue_many([1, 2])
    assert queue.claim_one() is not None

    assert "the queue is throttled to 1/h (next job in " in cli.ok("stats", "q").out
    assert cli.ok("jobs", "q", "--next").out == "No jobs are ready.\n"


def test_top_without_a_terminal_prints_once(cli: Cli, store: rota.Store) -> None:
    store.queue("mail").enqueue_many(range(5))
    store.queue("mail").claim_batch("w-\u202e1", 2)
    store.transport("orders").publish("ada", "created")
    store.queue("idle").pause(reason="stocktaking")

    _, queues, jobs = cli.ok("top").out.split("\n\n")

    assert [line.split()[:5] for line in queues.splitlines()[1:]] == [
        ["idle", "0", "0", "0", "0"],
        ["mail", "3", "2", "0", "0"],
        ["orders", "1", "0", "0", "0"],
    ]
    assert "stocktaking" in queues
    assert jobs.count("w-\\u202e1") == 2
    assert "orders" not in cli.ok("top", "mail").out


def test_top_output_is_bounded(cli: Cli, store: rota.Store) -> None:
    for number in range(20):
        store.queue(f"queue-{number:02}").enqueue_many(range(number))
    store.queue("queue-19").claim_batch("w", 15)

    out = cli.ok("top").out

    assert "and 4 more queues" in out
    assert "queue-19" in out
    assert len(out.splitlines()) < 35


def test_top_shows_the_busiest_queues(cli: Cli, store: rota.Store) -> None:
    with store.transaction() as tx:
        for number in range(120):
            store.queue(f"customer-{number:03}").enqueue(1, tx=tx)
        store.queue("videos").enqueue_many(range(50), tx=tx)

    out = cli.ok("top").out
    assert "videos" in out
    assert "and 106 more queues" in out


def test_top_rejects_a_zero_interval(cli: Cli) -> None:
    assert cli("top", "--interval", "0").code == ExitCode.USAGE


@pytest.mark.long
@pytest.mark.parametrize(
    ("end", "code"), [("q", ExitCode.OK), ("ctrl-c", ExitCode.OK), ("sigterm", 128 + signal.SIGTERM)]
)
def test_top_restores_the_terminal(shell: Shell, terminal: Callable[..., Terminal], end: str, code: int) -> None:
    with shell.open() as store:
        store.queue("some-queue").enqueue(1)
    shown = terminal("top", "--interval", "1h")
    shown.wait_for_prompt(b"some-queue")
    assert not termios.tcgetattr(shown.slave)[3] & termios.ICANON

    if end == "sigterm":
        shown.process.terminate()
    else:
        os.write(shown.master, b"q" if end == "q" else b"\x03")

    assert shown.process.wait(WAIT_TIMEOUT) == code
    until(lambda: shown.shows(b"\x1b[?25h") and shown.shows(b"\x1b[?1049l"))
    assert termios.tcgetattr(shown.slave) == shown.initial_settings
    assert b"Traceback" not in shown.output


def test_top_prints_once_on_a_dumb_terminal(shell: Shell, terminal: Callable[..., Terminal]) -> None:
    with shell.open() as store:
        store.queue("some-queue").enqueue(1)
    shell.env["TERM"] = "dumb"

    shown = terminal("top")

    assert shown.process.wait(WAIT_TIMEOUT) == ExitCode.OK
    assert shown.shows(b"some-queue")
    assert b"\x1b" not in shown.output


def test_workers_shows_running_jobs(cli: Cli, store: rota.Store) -> None:
    assert cli.ok("workers").out.startswith("No workers.")
    engine = store.session.engine
    job_id = store.queue("mail").enqueue(1, name="digest")
    store.queue("mail").claim_one("w1")
    running = [(17, "mail", "ended", engine.now() - 90 * MICROSECONDS)]
    about = {"host": "h1", "version": "0.1.0", "process": 7, "queues": ["mail", "images"], "concurrency": 5}
    engine.monitoring.report(WorkerReport("w1", json.dumps(about | {"busy": 1, "running": running}), [], []))

    head, line = cli.ok("workers").out.splitlines()

    assert head.split()[:3] == ["WORKER", "SEEN", "BUSY"]
    assert f"1/5   mail, images  {job_id} (" in line
    (document,) = cli.ok("workers", "--json").json
    assert (document["id"], document["lost"], document["running"][0]["name"]) == ("w1", False, "digest")


def test_audit_log_records_changes_only(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("mail")
    first, *_ = queue.enqueue_many(["a", "b", "c"])
    cli.ok("jobs", "mail")
    cli.ok("configure", "mail")
    assert cli("cancel", "mail", str(first), "999").code == ExitCode.NOT_FOUND
    cli.ok("pause", "mail", "--group", "it's", "--reason", "no stock")
    cli.ok("resume", "mail", "--json")
    cli.ok("configure", "mail", "--max-running", "5")
    cli.ok("limit", "api", "--rate", "60/m")
    cli.ok("purge", "mail", "--yes")
    assert queue.purge() == 0

    actions = store.audit_log()

    assert [action.command for action in reversed(actions)] == [
        f"rota cancel mail {first} 999",
        "rota pause mail --group 'it'\"'\"'s' --reason 'no stock'",
        "rota configure mail --max-running 5",
        "rota limit api --rate 60/m",
        "rota purge mail --yes",
    ]
    assert {action.who.split("@")[0] for action in actions} == {getpass.getuser()}
    message = f"Cancelled job {first}. Skipped job 999 (not pending or running)."
    assert (actions[-1].queue, actions[-1].ids, actions[-1].outcome) == ("mail", [first], message)
    head, newest, *_ = cli.ok("audit").out.splitlines()
    assert head.split() == ["ID", "WHEN", "USER", "COMMAND", "OUTCOME"]
    assert "  rota purge mail --yes  " in newest
    assert newest.endswith("  Deleted 2 jobs from queue 'mail'.")
    older = cli.ok("audit", "--limit", "1", "--after", str(actions[0].id), "--json").json
    assert [item["command"] for item in older] == ["rota limit api --rate 60/m"]


def test_audit_failure_is_only_a_warning(cli: Cli, store: rota.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*args: object, **kwargs: object) -> None:
        raise rota.EngineBusy("locked")

    store.queue("mail").enqueue("a")
    monkeypatch.setattr(rota.Store, "log_action", refuse)

    result = cli.ok("purge", "mail", "--yes")

    assert (store.queue("mail").jobs(), result.err) == ([], "Warning: could not write to the audit log: locked.\n")


def test_stats_warns_if_a_queue_has_lost_its_workers(cli: Cli, store: rota.Store, url: str) -> None:
    store.queue("mail").enqueue(1)
    with rota.open(url, clock=ManualClock(store.now() - 60)) as earlier:
        dashboard.report(earlier, "mail")

    assert "every worker for mail was lost" in cli.ok("stats").err


def test_show_has_the_stack_of_this_attempt_only(cli, store):
    engine, queue = store.session.engine, store.queue("mail")
    job_id = queue.enqueue(1)
    job = queue.claim_one("w1")
    running = [(job_id, "mail", None, round(queue.get_job(job_id).claimed_at * MICROSECONDS))]
    about = {"host": "h1", "version": "0.2.0", "process": 7, "queues": ["mail"], "concurrency": 5, "busy": 1}
    about |= {"running": running, "stacks": {"in call_vendor\n": [job_id]}}
    engine.monitoring.report(WorkerReport("w1", json.dumps(about), [], []))

    assert "  in call_vendor" in cli.ok("show", str(job_id)).out
    assert cli.ok("show", str(job_id), "--json").json["stack"] == "in call_vendor\n"

    job.release()
    queue.claim_one("w2")
    assert "call_vendor" not in cli.ok("show", str(job_id)).out
