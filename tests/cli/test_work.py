"""``rota work``: what a program gets, how its end decides, and when the command ends."""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
from pathlib import Path

import pytest

import rota
from rota.cli import exits
from support.wait import not_hanging, until

from .conftest import Cli

# Writes its variables and its input into the file that is named first.
DUMP = """
import json, os, re, sys
variables = {name: value for name, value in os.environ.items() if re.match("ROTA_(?!TEST_)", name)}
json.dump([variables, sys.stdin.read()], open(sys.argv[1], "w"))
"""


def test_program_gets_the_payload_and_the_fields_of_the_job(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q 1", max_attempts=7).enqueue(
        {"ä": [1, 9007199254740993]}, group="gruppe 🦜", name="mail", priority=3, headers={"trace": "x=1\n"}
    )

    cli.ok("work", "q 1", "--drain", "--", sys.executable, "-c", DUMP, str(tmp_path / "out"))

    variables, stdin = json.loads((tmp_path / "out").read_text())
    assert stdin == '{"ä":[1,9007199254740993]}\n'
    assert variables == {
        "ROTA_URL": cli.url,
        "ROTA_QUEUE": "q 1",
        "ROTA_ID": "1",
        "ROTA_GROUP": "gruppe 🦜",
        "ROTA_NAME": "mail",
        "ROTA_PRIORITY": "3",
        "ROTA_ATTEMPTS": "1",
        "ROTA_MAX_ATTEMPTS": "7",
        "ROTA_HEADERS": '{"trace": "x=1\\n"}',
    }


def test_exit_status_decides_what_happens_to_the_job(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", backoff=60)
    done, dead, retried = queue.enqueue_many([0, 100, 3])

    result = cli.ok("work", "q", "--max", "3", "--", "sh", "-c", 'read n; echo "said $n" >&2; exit $n')

    assert "1 done, 1 dead, 1 retried" in result.err.replace("1 retried, 1 dead", "1 dead, 1 retried")
    assert queue.get_job(done) is None
    found = [(job.id, job.state, job.last_error, job.attempts) for job in queue.jobs()]
    assert found == [(dead, "dead", "said 100", 1), (retried, "pending", "said 3", 1)]


def test_program_without_an_error_text_is_described(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue_many(["exit 4", "exit 100", "kill -9 $$"])

    cli.ok("work", "q", "--drain", "--raw", "--", "sh")

    assert [job.last_error for job in queue.jobs()] == ["exit status 4", "exit status 100", "killed by SIGKILL"]


def test_only_the_end_of_a_long_error_is_kept(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue(1)

    cli.ok("work", "q", "--drain", "--", sys.executable, "-c", "import sys; sys.exit('x' * 3_000_000 + ' the end')")

    error = queue.jobs()[0].last_error
    assert error is not None
    assert error.endswith("xx the end")
    assert len(error) <= 8192


def test_unread_input_and_processes_left_behind_hold_up_nothing(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q").enqueue("x" * 1_000_000)

    with not_hanging():
        cli.ok("work", "q", "--drain", "--", "sh", "-c", f"sleep 600 & echo $! > {tmp_path}/pid")

    os.kill(int((tmp_path / "pid").read_text()), signal.SIGKILL)
    assert store.queue("q").jobs() == []


def test_at_most_n_programs_run_at_once(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("q").enqueue_many(range(6))
    script = f"cd {tmp_path}; mkdir -p running; touch running/$$; sleep 0.3; ls running | wc -l >> seen; rm running/$$"

    cli.ok("work", "q", "--drain", "-j", "2", "--", "sh", "-c", script)

    assert max(map(int, (tmp_path / "seen").read_text().split())) == 2


@pytest.mark.parametrize(
    "script", ["echo working >&2; sleep 600", "trap '' TERM; echo working >&2; sleep 600; sleep 600"]
)
def test_program_that_takes_too_long_is_ended(cli: Cli, store: rota.Store, script: str) -> None:
    queue = store.queue("q", max_attempts=1)
    queue.enqueue(1)

    with not_hanging():
        cli.ok("work", "q", "--drain", "--timeout", "1", "--", "sh", "-c", script)

    assert queue.jobs()[0].last_error == "timed out after 1 s: working"


def test_program_of_a_cancelled_job_is_ended(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    job_id = store.queue("q").enqueue(1)
    script = f"trap 'touch {tmp_path}/ended; exit 0' TERM; touch {tmp_path}/began; sleep 600 & wait"

    def cancel() -> None:
        until((tmp_path / "began").exists)
        store.queue("q").cancel(job_id)

    threading.Thread(target=cancel).start()
    with not_hanging():
        result = cli.ok("work", "q", "--drain", "--", "sh", "-c", script)

    assert (tmp_path / "ended").exists()
    assert "done" not in result.err


# -- Drain -------------------------------------------------------------------------------------------------------------


def test_drain_waits_for_delayed_jobs_retries_and_other_workers(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", backoff=0.1)
    queue.enqueue("claimed")
    queue.claim_one("other", visibility=1.5)
    queue.enqueue("delayed", delay=1)
    queue.enqueue("fails", max_attempts=5)

    result = cli.ok("work", "q", "--drain", "--", "sh", "-c", 'read p; test "$p" != \'"fails"\' -o $ROTA_ATTEMPTS = 3')

    assert "3 done" in result.err
    assert "2 retried" in result.err
    assert queue.jobs() == []


def test_drain_makes_expired_jobs_dead_letters(cli: Cli, store: rota.Store) -> None:
    store.queue("q").enqueue(1, expires=0)

    assert "no jobs" in cli.ok("work", "q", "--drain", "--", "true").err
    assert store.queue("q").jobs()[0].reason == "expired"


def test_drain_names_the_queues_with_paused_jobs(cli: Cli, store: rota.Store) -> None:
    transport = store.transport("orders")
    for group in ("ada", "bob"):
        transport.publish(group, "created")
    store.queue("orders").pause("ada")

    result = cli("work", "orders", "idle", "--drain", "--", "true")

    assert result.code == exits.FAILED
    assert "the jobs that are left in orders are paused" in result.err
    assert [group.name for group in store.queue("orders").groups()] == ["ada"]


# -- Programs and options that cannot work -----------------------------------------------------------------------------


def test_program_that_cannot_start_uses_no_attempt(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    queue = store.queue("q")
    queue.enqueue(1)
    missing = cli("work", "q", "--drain", "--", "no-such-program")
    assert missing.code == exits.USAGE
    assert "there is no program 'no-such-program'" in missing.err

    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    broken = cli("work", "q", "--drain", "--", str(script))

    assert broken.code == exits.FAILED
    assert "cannot be started" in broken.err
    assert "its first line must name a program" in broken.err
    assert [(job.state, job.attempts) for job in queue.jobs()] == [("pending", 0)]


def test_file_that_is_no_program_gets_the_right_advice(
    cli: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("it.sh").write_text("#!/bin/sh\n")
    assert "'./it.sh' is not executable: run `chmod +x ./it.sh`" in cli("work", "q", "--", "./it.sh").err

    Path("it.sh").chmod(0o755)
    assert "for the file in this directory, write ./it.sh" in cli("work", "q", "--", "it.sh").err


@pytest.mark.parametrize(
    "words",
    [
        ("q",),
        ("q", "--"),
        ("--", "true"),
        ("", "--drain", "--", "true"),
        ("q", "-j", "0", "--", "true"),
        ("q", "--timeout", "0", "--", "true"),
    ],
)
def test_wrong_arguments_start_nothing(cli: Cli, store: rota.Store, words: tuple[str, ...]) -> None:
    store.queue("q").enqueue(1)

    assert cli("work", *words).code == exits.USAGE
    assert [job.attempts for job in store.queue("q").jobs()] == [0]
