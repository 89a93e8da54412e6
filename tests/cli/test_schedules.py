"""``rota schedules`` and ``rota schedule``."""

from __future__ import annotations

import pytest

import rota
from rota.cli import exits

from .conftest import Cli


@pytest.fixture
def schedules(store: rota.Store) -> rota.Schedules:
    """Two schedules."""
    store.schedules.put("digest", "0 7 * * *", rota.JobSpec("x", queue="mail"), tz="Asia/Tokyo")
    store.schedules.put("poll", 3600, rota.JobSpec("y", max_attempts=1))
    return store.schedules


def test_schedules_shows_next_runs_in_both_time_zones(cli: Cli, schedules: rota.Schedules) -> None:
    head, digest, *others = cli.ok("schedules", "--next", "3").out.splitlines()
    assert head.split("  ")[0] == "NAME"
    assert "07:00 Asia/Tokyo" in digest
    assert ":00:00 " in digest
    assert len(others) == 5

    found = cli.ok("schedules", "digest", "--next", "2", "--json").json
    assert [schedule["name"] for schedule in found] == ["digest"]
    assert found[0]["next"] == schedules.next("digest", 2)


def test_schedules_shows_the_last_result_and_why_one_is_paused(
    cli: Cli, store: rota.Store, schedules: rota.Schedules
) -> None:
    job = schedules.run_now("poll")
    assert f"{job}: pending" in cli.ok("schedules").out
    running = store.queue("default").claim_one()
    assert running is not None
    running.fail("no answer")
    cli.ok("schedule", "pause", "poll", "--reason", "holidays")

    out = cli.ok("schedules").out
    assert f"{job}: dead, no answer" in out
    assert "paused: holidays" in out


def test_schedule_controls_one(cli: Cli, store: rota.Store, schedules: rota.Schedules) -> None:
    job = cli.ok("schedule", "run-now", "digest", "--json").json
    assert store.queue("mail").get_job(job) is not None
    assert cli.ok("schedule", "pause", "digest").out == "digest is paused\n"
    assert cli.ok("schedule", "pause", "digest").out == "digest was already paused\n"
    assert cli.ok("schedule", "resume", "digest").out == "digest is resumed\n"
    assert cli.ok("schedule", "delete", "digest").out == "digest is deleted\n"
    assert schedules.get("digest") is None


def test_unknown_names_and_reasons_without_a_pause_are_refused(cli: Cli, schedules: rota.Schedules) -> None:
    for words in (("schedule", "pause", "digets"), ("schedules", "digets")):
        result = cli(*words)
        assert result.code == exits.NOT_FOUND
        assert "'digets'" in result.err
    assert cli("schedule", "resume", "digest", "--reason", "x").code == exits.USAGE


def test_a_list_goes_on_after_a_name(cli: Cli, schedules: rota.Schedules) -> None:
    assert "--after digest" in cli.ok("schedules", "--limit", "1").err
    assert "digest" not in cli.ok("schedules", "--after", "digest").out
    schedules.delete("poll")
    schedules.delete("digest")
    assert cli.ok("schedules").out.startswith("(no schedules:")
