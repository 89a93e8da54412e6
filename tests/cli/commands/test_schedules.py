"""`rota schedules`."""

from __future__ import annotations

import re

import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Cli, Shell


@pytest.fixture
def schedules(store: rota.Store) -> rota.types.Schedules:
    store.schedules.put("digest", "0 7 * * *", rota.JobSpec("x", queue="mail"), tz="Asia/Tokyo")
    store.schedules.put("poll", 3600, rota.JobSpec("y", max_attempts=1))
    return store.schedules


def test_list_shows_upcoming_runs_in_the_schedules_time_zone(cli: Cli, schedules: rota.types.Schedules) -> None:
    head, digest, *others = cli.ok("schedules", "list", "--next", "3").out.splitlines()
    assert head.split("  ")[0] == "NAME"
    assert "07:00 JST" in digest
    assert "0 7 * * *" in digest
    assert len(others) == 5

    listed = cli.ok("schedules", "list", "digest", "--next", "2", "--json").json
    assert [schedule["name"] for schedule in listed] == ["digest"]
    assert listed[0]["next"] == schedules.next("digest", 2)


def test_list_shows_the_last_job_and_pause_reason(cli: Cli, store: rota.Store, schedules: rota.types.Schedules) -> None:
    job = schedules.run_now("poll")
    assert f"{job}: pending" in cli.ok("schedules", "list").out
    running = store.queue("default").claim_one()
    assert running is not None
    running.fail("no answer")
    cli.ok("schedules", "pause", "poll", "--reason", "holidays")

    out = cli.ok("schedules", "list").out
    assert f"{job}: dead, no answer" in out
    assert "paused: holidays" in out


def test_list_shows_a_manual_run_that_was_cancelled(cli: Cli, schedules: rota.types.Schedules) -> None:
    job = cli.ok("schedules", "run", "poll", "--json").json
    cli.ok("cancel", str(job))

    (listed,) = cli.ok("schedules", "list", "poll", "--json").json
    assert (listed["last"], listed["last_fire_time"]) == (f"{job}: cancelled", None)
    assert listed["last_run_at"] is not None
    assert re.search(rf"(ago|now) +{job}: cancelled", cli.ok("schedules", "list").out)


def test_run_pause_resume_and_delete(cli: Cli, store: rota.Store, schedules: rota.types.Schedules) -> None:
    job = cli.ok("schedules", "run", "digest", "--json").json
    assert store.queue("mail").get_job(job) is not None
    assert cli.ok("schedules", "pause", "digest").out == "Paused schedule 'digest'.\n"
    assert cli.ok("schedules", "pause", "digest").out == "Schedule 'digest' is already paused.\n"
    assert cli.ok("schedules", "resume", "digest").out == "Resumed schedule 'digest'.\n"
    assert cli.ok("schedules", "delete", "digest").out == "Deleted schedule 'digest'.\n"
    assert schedules.get("digest") is None


@pytest.mark.parametrize(("overlap", "unique_key"), [("skip", None), ("allow", "sync")])
def test_a_skipped_run_names_the_job_to_hurry(
    cli: Cli, store: rota.Store, overlap: str, unique_key: str | None
) -> None:
    queue = store.queue("mail")
    store.schedules.put("sync", 3600, rota.JobSpec("x", queue="mail", unique_key=unique_key), overlap=overlap)
    first = cli("schedules", "run", "sync")
    job = queue.claim_one()
    assert first == (ExitCode.OK, f"Enqueued job {job.id}.\n", "")
    job.retry("timed out", delay=86_400)

    warning = f"Warning: job {job.id} is unfinished, or still holds the unique key.\n"
    assert cli("schedules", "run", "sync") == (ExitCode.OK, "Nothing was enqueued.\n", warning)
    assert cli("schedules", "run", "sync", "--json") == (ExitCode.OK, f"{job.id}\n", warning)
    assert len(store.audit_log()) == 1

    cli.ok("run-now", str(job.id))
    assert [claimed.id for claimed in queue.claim_batch(n=10)] == [job.id]


def test_invalid_arguments(cli: Cli, schedules: rota.types.Schedules) -> None:
    for args in (("schedules", "pause", "digets"), ("schedules", "list", "digets")):
        result = cli(*args)
        assert result.code == ExitCode.NOT_FOUND
        assert "'digets'" in result.err
    assert cli("schedules", "resume", "digest", "--reason", "x").code == ExitCode.USAGE


def test_pagination(cli: Cli, schedules: rota.types.Schedules) -> None:
    assert "--after digest" in cli.ok("schedules", "list", "--limit", "1").err
    assert "digest" not in cli.ok("schedules", "list", "--after", "digest").out
    schedules.delete("poll")
    schedules.delete("digest")
    assert cli.ok("schedules", "list").out.startswith("No schedules.")


@pytest.mark.long
def test_advice_for_an_unnamed_schedule_works_under_rota_app(shell: Shell) -> None:
    with shell.open() as store:
        store.schedules.put("send_bills", 3600, rota.JobSpec({}, name="send_bills"))
    (shell.directory / "shop.py").write_text(
        "import rota\n"
        "app = rota.App()\n"
        "@app.task(aliases=['send_bills'])\n"
        "def bill(): ...\n"
        "app.schedule(3600, bill.item())\n"
    )
    shell.env["ROTA_APP"] = "shop"

    command = shell.run("worker", "--burst").err.split("`")[-2]

    assert "send_bills" in shell.line(command.replace("URL", shell.url)).out
