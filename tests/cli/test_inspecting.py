"""The commands that show queues, groups and jobs."""

from __future__ import annotations

import re
import time
from pathlib import Path

import pytest

import rota
from rota.cli import exits, main

from .conftest import Cli

# A float cannot hold it.
BIG = 9007199254740993
# It could clear the terminal, change its title, or reverse the text.
NASTY = "\x1b]0;owned\x07\x1b[2J\r\n\x9b31m\u202eevil\u2028"


def fail(store: rota.Store, errors: dict[str, str]) -> None:
    """Make a dead letter in each group, with its error."""
    queue = store.queue("q")
    queue.enqueue_many([rota.JobSpec(f"of {group}", group=group, name=f"task-{group}") for group in errors])
    for job in queue.claim_batch("w", len(errors)):
        job.fail(errors[job.group or ""])


@pytest.mark.parametrize(
    "words", [("stats",), ("jobs", "q"), ("show", "1"), ("pause", "q"), ("purge", "q", "--yes"), ("sweep",)]
)
def test_only_enqueue_creates_a_database(
    words: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["--url", f"sqlite:///{tmp_path / 'none.db'}", *words]) == exits.UNAVAILABLE
    assert "none.db does not exist" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


# -- Queues and groups -------------------------------------------------------------------------------------------------


def test_stats_count_jobs_of_all_queues(cli: Cli, store: rota.Store) -> None:
    store.queue("mails").enqueue(1)
    store.queue("mails").enqueue(2, delay=3600)
    store.transport("orders").publish("ada", "created")
    store.queue("orders").pause(reason="stocktaking")

    heads, mails, orders = cli.ok("stats").out.splitlines()
    assert heads.split("  ")[0] == "QUEUE"
    assert mails.split()[:5] == ["mails", "2", "0", "0", "0"]
    assert orders.endswith("stocktaking")
    document = cli.ok("stats", "--json").json
    assert [(one["queue"], one["pending"], one["paused"]) for one in document] == [
        ("mails", 2, False),
        ("orders", 1, True),
    ]
    assert [one["queue"] for one in cli.ok("stats", "orders", "--json").json] == ["orders"]


def test_empty_store_is_no_error(cli: Cli) -> None:
    assert cli.ok("stats").out.startswith("(no jobs in ")
    assert cli.ok("stats", "--json").json == []


def test_empty_queue_names_the_others(cli: Cli, store: rota.Store) -> None:
    store.queue("mails").enqueue(1)

    result = cli.ok("jobs", "mail")

    assert result.out == "(no jobs)\n"
    assert "queue 'mail' is empty" in result.err
    assert "has the queues mails" in result.err


def test_groups_show_jobs_and_suspensions(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q")
    queue.enqueue_many([rota.JobSpec(number, group=group) for number, group in enumerate("abcaa")])
    queue.pause("b", reason="wrong address", until=time.time() + 7200)

    _, a, b, _ = cli.ok("groups", "q").out.splitlines()
    assert a.split()[:3] == ["a", "3", "0"]
    assert b.endswith("wrong address (ends in 2h)")
    assert [group["name"] for group in cli.ok("groups", "q", "--paused", "--json").json] == ["b"]
    page = cli.ok("groups", "q", "--limit", "1", "--after", "a")
    assert page.out.splitlines()[1].split()[0] == "b"
    assert page.err == "rota: there are more: add --after b\n"


def test_groups_say_what_explain_says_about_them(cli: Cli, store: rota.Store) -> None:
    orders = store.transport("orders")
    for group in ("ada", "ada", "bob", "bob", "cid"):
        orders.publish(group, "created")
    running, failed = orders.claim("w"), orders.claim("w")
    assert running is not None
    assert failed is not None
    orders.nack(failed, delay=864_000)

    _, ada, bob, cid = cli.ok("groups", "orders").out.splitlines()
    assert ada.endswith("its group already runs 1 of 1 jobs, behind job 1")
    assert bob.endswith("it is waiting for its next attempt (next job in 10d)")
    assert "it" not in cid


def test_stats_show_when_a_rate_allows_the_next_job(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", rate="1/h")
    queue.enqueue_many([1, 2])
    assert queue.claim_one() is not None

    assert "the rate of the queue is 1/h (next job in " in cli.ok("stats", "q").out
    assert cli.ok("jobs", "q", "--next").out == "(no job can start now)\n"


# -- Jobs --------------------------------------------------------------------------------------------------------------


def test_jobs_are_listed_in_pages(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q")
    queue.enqueue_many(range(500))
    queue.claim_batch("w", 2)

    first = cli.ok("jobs", "q", "--limit", "3", "--json")
    assert [job["id"] for job in first.json] == [1, 2, 3]
    assert first.err == "rota: there are more: add --after 3\n"
    last = cli.ok("jobs", "q", "--after", "498", "--json")
    assert ([job["id"] for job in last.json], last.err) == ([499, 500], "")
    assert len(cli.ok("jobs", "q", "--limit", "1000", "--json").json) == 500
    assert [job["id"] for job in cli.ok("jobs", "q", "--state", "processing", "--json").json] == [1, 2]


def test_next_jobs_are_listed_in_their_order(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q")
    queue.enqueue("low")
    queue.enqueue("high", priority=9)
    queue.enqueue("later", delay=3600)

    assert [job["payload"] for job in cli.ok("jobs", "q", "--next", "--json").json] == ["high", "low"]


def test_show_prints_what_happened_to_a_job(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", max_attempts=2)
    queue.enqueue({"id": BIG}, group="ada")
    for error in ("the first\nof two lines", "the second"):
        job = queue.claim_one("worker-7")
        assert job is not None
        assert job.retry(error, delay=0)

    shown = cli.ok("show", "1").out
    assert re.search(rf'^payload +{{"id":{BIG}}}$', shown, re.MULTILINE)
    assert re.search(r"^enqueued +\d{4}-\d\d-\d\d \d\d:\d\d:\d\d \S+ \(.+\)$", shown, re.MULTILINE)
    assert re.search(r"^failure .*\n +the first\n +of two lines\nfailure .*\n +the second$", shown, re.MULTILINE)
    assert "run it again with `rota redrive q 1`" in shown
    record = cli.ok("show", "1", "--json").json
    assert (record["payload"], record["state"], record["attempts"]) == ({"id": BIG}, "dead", 2)
    assert [failure["worker_id"] for failure in record["failures"]] == ["worker-7", "worker-7"]


def test_a_redriven_job_shows_that_it_had_failed(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", max_attempts=1, keep_done=60)
    id = queue.enqueue(1)
    queue.claim_one().fail("KeyError: 43")  # type: ignore[union-attr]
    assert "redriven" not in cli.ok("jobs", "q").out

    queue.redrive([id])
    queue.claim_one().ack()  # type: ignore[union-attr]

    assert "redriven after KeyError: 43" in cli.ok("jobs", "q").out
    assert "1/1 since it was redriven" in cli.ok("show", str(id)).out


def test_explain_names_the_command_that_helps(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("my mails")
    queue.enqueue("later", delay=3600)
    queue.enqueue("waits", group="it's ada")
    queue.pause("it's ada", reason="wrong address")

    assert "`rota run-now 'my mails' 1`" in cli.ok("explain", "my mails", "1").out
    explained = cli.ok("explain", "my mails", "--group", "it's ada").out
    assert "its group is paused: wrong address" in explained
    assert "`rota resume 'my mails' --group 'it'\"'\"'s ada'`" in explained
    assert cli.ok("explain", "my mails", "2", "--json").json["claimable"] is False
    queue.pause()
    assert "`rota resume 'my mails'`" in cli.ok("explain", "my mails", "2").out


def test_explain_names_the_job_that_runs_before_others_of_its_group(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", ordered=True)
    queue.enqueue_many([rota.JobSpec(n, group="ada") for n in range(2)])
    running = queue.claim_one()
    assert running is not None

    for words in (("explain", "q", str(running.id + 1)), ("explain", "q", "--group", "ada")):
        assert f"behind  job {running.id}\n" in cli.ok(*words).out


def test_explain_names_the_queue_of_a_job_that_is_in_another_one(cli: Cli, store: rota.Store) -> None:
    job = store.queue("mails").enqueue(1)
    assert f"queue 'images' has no job {job}: it is in queue 'mails'" in cli("explain", "images", str(job)).err


def test_explain_names_the_dead_job_that_paused_its_group(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", on_dead="pause")
    queue.enqueue("dies", group="a (b)")
    waiting = queue.enqueue("waits", group="a (b)")
    job = queue.claim_one()
    assert job is not None
    assert job.fail()

    for words in ((str(waiting),), ("--group", "a (b)")):
        explained = " ".join(cli.ok("explain", "q", *words).out.split())
        assert "its group is paused: job 1 died: failed" in explained
        assert "`rota redrive q 1`, unless it can be skipped, then" in explained
        assert "`rota resume q --group 'a (b)'`" in explained


@pytest.mark.parametrize("words", [("show", "99"), ("explain", "q", "99")])
def test_unknown_job_is_an_error(cli: Cli, store: rota.Store, words: tuple[str, ...]) -> None:
    store.queue("q").enqueue(1)

    missing = cli(*words)

    assert missing.code == exits.NOT_FOUND
    assert "has no job 99: it has ended" in missing.err


def test_explain_fails_for_a_group_without_jobs(cli: Cli, store: rota.Store) -> None:
    store.queue("q").enqueue("x")
    missing = cli("explain", "q", "--group", "ada")
    assert (missing.code, missing.out) == (exits.NOT_FOUND, "")
    assert "queue 'q' has no job of group 'ada': `rota groups q` lists those that have jobs" in missing.err


def test_dead_letters_are_found_by_group_name_error_and_time(cli: Cli, store: rota.Store) -> None:
    fail(store, {"ada": "no connection", "bob": "Traceback (most recent call last):\n  File 1\nValueError: no number"})

    table = cli.ok("dead", "q").out
    assert "no connection" in table
    assert "  ValueError: no number  " in table
    for words, groups in [
        (("--group", "ada"), ["ada"]),
        (("--name", "task-bob"), ["bob"]),
        (("--error", "connection"), ["ada"]),
        (("--since", "1h"), ["ada", "bob"]),
        (("--since", "2100-01-01T00:00Z"), []),
    ]:
        assert [job["group"] for job in cli.ok("dead", "q", *words, "--json").json] == groups


def test_failures_are_grouped_by_their_cause(cli: Cli, store: rota.Store) -> None:
    fail(store, {"ada": "no answer to 7", "bob": "no answer to 8", "cid": "ValueError: no number"})
    store.queue("other").enqueue("x")
    job = store.queue("other").claim_one()
    assert job is not None
    assert job.fail("no answer to 9")

    head, *rows = [re.split("  +", line.strip()) for line in cli.ok("failures").out.splitlines()]
    assert head[:3] == ["JOBS", "QUEUE", "ERROR"]
    assert [row[:3] for row in rows] == [
        ["2", "q", "no answer to …"],
        ["1", "other", "no answer to …"],
        ["1", "q", "ValueError"],
    ]
    (cause,) = cli.ok("failures", "q", "--name", "task-cid", "--json").json
    assert (cause["queue"], cause["error"], cause["message"], cause["count"]) == ("q", "ValueError", "no number", 1)
    assert [job["group"] for job in cli.ok("dead", "q", "--cause", cause["cause"], "--json").json] == ["cid"]
    assert cli.ok("failures", "q", "--until", "1h").out == "(no dead letters)\n"


def test_transport_is_shown_like_any_queue(cli: Cli, store: rota.Store) -> None:
    store.transport("orders").publish("ada", "created")

    assert [job["payload"] for job in cli.ok("jobs", "orders", "--json").json] == ["created"]
    assert [group["name"] for group in cli.ok("groups", "orders", "--json").json] == ["ada"]
    assert cli.ok("explain", "orders", "--group", "ada", "--json").json["claimable"] is True


# -- What others have written ------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "name", ["it's; DROP TABLE jobs; --", "/* comment", "a b", "n" * 255, "🦜", "100%s {0}", "e\u0301", "--json", "a:b"]
)
def test_names_are_data(cli: Cli, store: rota.Store, name: str) -> None:
    assert cli.ok("enqueue", "--group", "g", "--", name, "1").out == "1\n"

    assert store.queues() == [name]
    assert cli.ok("stats").out.splitlines()[1].startswith(name[:100])
    assert [job["payload"] for job in cli.ok("jobs", "--json", "--", name).json] == [1]


def test_nothing_stored_can_act_on_the_terminal(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q")
    queue.enqueue(NASTY, group="g\u202e", headers={"h": "\x1b[2J"})
    for job in queue.claim_batch("w", 1):
        job.fail(NASTY)
    queue.pause("g\u202e", reason=NASTY)

    for words in [("jobs", "q"), ("dead", "q"), ("failures",), ("show", "1"), ("groups", "q"), ("explain", "q", "1")]:
        for text in (cli.ok(*words).out, cli.ok(*words, "--json").out):
            assert not re.search("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e\u2028]", text), words
    assert cli.ok("show", "1", "--json").json["payload"] == NASTY
    assert "\x1b" not in cli("jobs", "q\x1b[2J").err


def test_payload_that_is_no_json_is_shown_with_the_reason(cli: Cli, store: rota.Store) -> None:
    class Broken:
        def encode(self, value: object, /) -> str:
            return "{broken"

        def decode(self, text: str, /) -> object:
            return text

    store.queue("q", codec=Broken()).enqueue(1)

    record = cli.ok("show", "1", "--json").json
    assert record["payload"] is None
    assert "not JSON" in record["payload_error"]
    assert "not JSON" in cli.ok("jobs", "q").out
