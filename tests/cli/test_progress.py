"""The last line of the terminal while ``rota work`` runs."""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import rota
from rota.cli import exits
from rota.cli.progress import Look, find_obstacle, speed_text
from support.wait import PATIENCE, until

from .conftest import Cli, Shell, Terminal


def test_progress_is_shown_on_a_terminal_and_removed_at_the_end(
    shell: Shell, terminal: Callable[..., Terminal]
) -> None:
    shell.enqueue(1, 2, 3)
    script = "test $ROTA_ID = 1 && exit 100; until [ -e go ]; do sleep 0.1; done"

    shown = terminal("work", "q", "--drain", "--", "sh", "-c", script)
    until(lambda: shown.shows(b"0 done, 1 failed, 1 running, 2 to do"))
    (shell.place / "go").touch()

    assert shown.process.wait(PATIENCE) == exits.OK
    until(lambda: shown.shows(b"rota: 1 dead, 2 done"))
    # The whole terminal scrolls again.
    assert shown.output.rfind(b"\x1b[r") > shown.output.rfind(b" running")


@pytest.mark.parametrize("words", [("--quiet",), pytest.param(("--verbose",), marks=pytest.mark.long)])
def test_progress_is_not_in_the_output_of_a_script(shell: Shell, words: tuple[str, ...]) -> None:
    shell.enqueue(1)

    result = shell.run("work", "q", "--drain", *words, "--", "sleep", "1")

    assert "\x1b" not in result.out + result.err
    assert "to do" not in result.err


def test_waiting_worker_names_what_it_waits_for(store: rota.Store) -> None:
    queue, other = store.queue("q"), store.queue("other")

    assert find_obstacle([queue, other], "me") == "jobs"
    other.pause()
    other.enqueue_many([1, 2])
    assert find_obstacle([queue, other], "me") == "2 paused jobs"
    queue.enqueue("later", delay=86_400 * 3)
    assert re.fullmatch(r"a job that is due at \d{4}-\d\d-\d\d \d\d:\d\d", find_obstacle([queue, other], "me"))
    queue.enqueue_many([1, 2, 3])
    queue.claim_one("me")
    queue.claim_batch("vm-41", 2, visibility=0.5)
    assert find_obstacle([queue, other], "me").startswith("2 jobs held by vm-41 until ")


def test_time_left_counts_the_help_of_other_workers() -> None:
    start = Look(at=100, ended=0, left=1_000)

    assert speed_text(start, start) == ""
    assert speed_text(start, Look(at=110, ended=50, left=950)) == ", 5/s, 3.2m left"
    assert speed_text(start, Look(at=110, ended=50, left=900)) == ", 5/s, 90s left"
    assert speed_text(start, Look(at=160, ended=1, left=1_010)) == ", 1/min, 17h left"


def test_jobs_of_a_killed_run_are_free_after_thirty_seconds(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q", visibility=3_600).enqueue(1)

    cli.ok("work", "q", "--drain", "--", "sh", "-c", f"{sys.executable} -m rota show 1 --json > {tmp_path}/job")

    job = json.loads((tmp_path / "job").read_text())
    # The claim may have been renewed.
    assert 29.9 < job["claim_expires_at"] - job["claimed_at"] < PATIENCE
