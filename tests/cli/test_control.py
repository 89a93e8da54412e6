"""The commands that change and delete jobs."""

from __future__ import annotations

import io

import pytest

import rota
from rota.cli import exits

from .conftest import Cli


def make_dead_letters(store: rota.Store, count: int, *, group: str | None = None) -> None:
    queue = store.queue("q")
    queue.enqueue_many([rota.JobSpec(number, group=group and f"{group}-{number}") for number in range(count)])
    for job in queue.claim_batch("w", count):
        job.fail(f"error {job.id}")


def states(store: rota.Store) -> list[str]:
    return [job.state for job in store.queue("q").jobs()]


# -- Confirmation ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("words", [("redrive", "q", "--all"), ("purge", "q", "--state", "dead")])
def test_commands_on_many_jobs_need_yes_without_a_terminal(cli: Cli, store: rota.Store, words: tuple[str, ...]) -> None:
    make_dead_letters(store, 3)

    refused = cli(*words)
    assert refused.code == exits.USAGE
    assert "add --yes" in refused.err
    assert states(store) == ["dead"] * 3

    cli.ok(*words, "--yes")
    assert "dead" not in states(store)


def test_an_empty_error_does_not_select_all_dead_letters(cli: Cli, store: rota.Store) -> None:
    make_dead_letters(store, 3)

    refused = cli("redrive", "q", "--error", "", "--yes")
    assert refused.code == exits.USAGE
    assert "error must not be empty" in refused.err
    assert states(store) == ["dead"] * 3


@pytest.mark.parametrize(("answer", "code"), [("y\n", exits.OK), ("YES\n", exits.OK), ("n\n", exits.FAILED), ("", 1)])
def test_at_a_terminal_they_ask(
    cli: Cli, store: rota.Store, answer: str, code: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Terminal(io.TextIOWrapper):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr(io, "TextIOWrapper", Terminal)
    make_dead_letters(store, 3)

    result = cli("redrive", "q", "--all", stdin=answer)

    assert "run 3 dead letters of queue 'q' again in " in result.err
    assert result.code == code
    assert states(store) == (["pending"] if code == exits.OK else ["dead"]) * 3


def test_jobs_that_die_while_the_user_thinks_are_not_deleted(
    cli: Cli, store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Terminal(io.TextIOWrapper):
        def isatty(self) -> bool:
            return True

        def readline(self, size: int = -1) -> str:  # type: ignore[override]
            make_dead_letters(store, 2)
            return "y"

    monkeypatch.setattr(io, "TextIOWrapper", Terminal)
    make_dead_letters(store, 3)

    result = cli.ok("purge", "q", "--state", "dead")
    assert "(3 dead)" in result.err
    assert result.out == "deleted 3 dead jobs of queue 'q'\n"
    assert states(store) == ["dead"] * 2


# -- Jobs --------------------------------------------------------------------------------------------------------------


def test_dead_letters_run_again_by_id_or_by_filter(cli: Cli, store: rota.Store) -> None:
    make_dead_letters(store, 4)

    assert cli.ok("redrive", "q", "2").out == "1 dead letter of queue 'q' will run again\n"
    assert cli.ok("redrive", "q", "--error", "error 3", "--yes", "--json").json["ids"] == [3]
    assert states(store) == ["dead", "pending", "pending", "dead"]
    missing = cli("redrive", "q", "2", "4", "99")
    assert missing.code == exits.NOT_FOUND
    assert "2, 99" in missing.err
    assert states(store) == ["dead", "pending", "pending", "pending"]
    assert cli.ok("redrive", "q", "--error", "nothing", "--yes").out == "no such dead letters in queue 'q'\n"
    assert cli.ok("redrive", "empty", "--all", "--yes").out == "no dead letters in queue 'empty'\n"
    for words in ((), ("1", "--all"), ("all",)):
        assert cli("redrive", "q", *words).code == exits.USAGE


def test_a_redrive_in_three_steps(cli: Cli, store: rota.Store) -> None:
    make_dead_letters(store, 5)
    words = "redrive", "q", "--error", "error", "--since", "1h"

    assert cli.ok(*words, "--dry-run").out == "5 dead letters of queue 'q' would run again\n"
    assert states(store) == ["dead"] * 5
    assert cli.ok(*words, "--limit", "2", "--yes").out == "2 dead letters of queue 'q' will run again\n"
    assert cli.ok(*words, "--rate", "1/m", "--yes", "--json").json["ids"] == [3, 4, 5]

    first, second, third = [job.run_at for job in store.queue("q").jobs()[2:]]
    assert (second - first, third - first) == (pytest.approx(60), pytest.approx(120))
    assert cli("redrive", "q", "--all", "--rate", "fast").code == exits.USAGE


def test_redrive_names_what_is_not_as_before(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q", on_dead="pause")
    queue.enqueue_many([rota.JobSpec(n, group=f"it's {n}", unique_key=str(n), unique_for=0) for n in range(5)])
    for job in queue.claim_batch("w", 5):
        job.fail("broken")
    queue.enqueue("new", unique_key="0")

    result = cli.ok("redrive", "q", "--all", "--dry-run")

    assert "1 job of them will have no key, because it is taken" in result.err
    assert "5 groups of them will wait until resumed: " in result.err
    assert """`rota resume q --group 'it'"'"'s 2'`, 2 more: see `rota groups q --paused`""" in result.err


def test_redrive_can_resume_the_groups(cli: Cli, store: rota.Store) -> None:
    cli.ok("configure", "q", "--create", "--on-dead", "pause")
    make_dead_letters(store, 2, group="ada")

    result = cli.ok("redrive", "q", "1")
    assert "1 group of them will wait until resumed: `rota resume q --group ada-0`" in result.err
    assert store.queue("q").claim_one() is None

    cli.ok("redrive", "q", "--all", "--yes", "--resume")
    assert [group.paused for group in store.queue("q").groups()] == [True, False]


def test_purge_deletes_one_state_or_one_group(cli: Cli, store: rota.Store) -> None:
    make_dead_letters(store, 2)
    store.queue("q").enqueue_many([rota.JobSpec(1, group="ada"), rota.JobSpec(2, group="bob"), 3])

    assert "delete all jobs of queue 'q' (3 pending, 2 dead)" in cli("purge", "q").err
    assert cli.ok("purge", "q", "--state", "dead", "--yes").out == "deleted 2 dead jobs of queue 'q'\n"
    assert cli.ok("purge", "q", "--group", "ada", "--yes").out == "deleted 1 job of group 'ada' of queue 'q'\n"
    assert cli.ok("purge", "q", "--yes", "--json").json == 2
    assert states(store) == []


def test_cancel_deletes_jobs_that_have_not_ended(cli: Cli, store: rota.Store) -> None:
    make_dead_letters(store, 1)
    first, _ = store.queue("q").enqueue_many([1, 2])

    result = cli("cancel", "q", "1", str(first), "--json")

    assert (result.code, result.json) == (exits.NOT_FOUND, [first])
    assert "not pending or processing: 1 (see `rota show 1`)" in result.err
    assert states(store) == ["dead", "pending"]


def test_run_now_makes_waiting_jobs_ready(cli: Cli, store: rota.Store) -> None:
    store.queue("q").enqueue(1, delay=3600)

    assert cli.ok("run-now", "q", "1").out == "ready now: 1\n"
    assert store.queue("q").claim_one() is not None
    assert cli("run-now", "q", "1").code == exits.NOT_FOUND


def test_sweep_makes_expired_jobs_dead_letters(cli: Cli, store: rota.Store) -> None:
    for name in ("q", "r"):
        store.queue(name).enqueue(1, expires=0)

    assert cli.ok("sweep", "q").out == "1 expired job moved to the dead letters\n"
    assert cli.ok("sweep", "--json").json == 1
    assert states(store) == ["dead"]


# -- Queues and groups -------------------------------------------------------------------------------------------------


def test_paused_queue_or_group_hands_out_nothing(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q")
    queue.enqueue_many([rota.JobSpec(1, group="ada"), rota.JobSpec(2, group="bob")])

    cli.ok("pause", "q", "--group", "ada", "--reason", "wrong address", "--until", "2h")
    assert [job.group for job in queue.claim_batch("w", 9)] == ["bob"]
    assert cli.ok("resume", "q", "--group", "ada").out == "group 'ada' of queue 'q' is resumed\n"

    cli.ok("pause", "q")
    assert queue.claim_one() is None
    cli.ok("resume", "q")
    assert queue.claim_one() is not None
    assert cli.ok("resume", "q").out == "queue 'q' was not paused\n"


def test_a_misspelled_queue_is_not_paused(cli: Cli, store: rota.Store) -> None:
    store.queue("invoices").enqueue(1)
    refused = cli("pause", "invioces")
    assert refused.code == exits.NOT_FOUND
    assert refused.err.endswith("there is no queue 'invioces'. Did you mean 'invoices'?\n")
    assert store.queues() == ["invoices"]


def test_options_of_a_queue_are_shown_and_changed(cli: Cli, store: rota.Store) -> None:
    shown = cli.ok("configure", "q", "--create", "--ordered", "yes", "--on-dead", "pause", "--rate", "60/m").out
    assert shown.splitlines()[0] == "ordered                yes"
    with pytest.raises(ValueError, match="ordered"):
        store.queue("q", ordered=False).enqueue(1)

    changes = ["--ordered", "no", "--max-running", "5", "--max-running-per-group", "3", "--on-dead", "default"]
    cli.ok("configure", "q", *changes)
    options = cli.ok("configure", "q", "--json").json
    assert {name: value for name, value in options.items() if value} == {
        "max_running": 5,
        "max_running_per_group": 3,
        "rate": "60/m",
        "on_dead": "continue",
        "partitions": 1,
    }


def test_options_of_a_misspelled_queue_are_refused(cli: Cli, store: rota.Store) -> None:
    store.queue("invoices").enqueue(1)

    refused = cli("configure", "invioces", "--max-running", "5")
    assert refused.code == exits.NOT_FOUND
    assert "there is no queue 'invioces'. Did you mean 'invoices'?" in refused.err
    assert store.queues() == ["invoices"]

    cli.ok("configure", "invoices", "--max-running", "5")
    cli.ok("configure", "mails", "--max-running", "5", "--create")
    assert store.queues() == ["invoices", "mails"]


@pytest.mark.parametrize(
    "option",
    ["--ordered=3", "--max-running-per-group=0", "--nonsense=1", "--on-dead=stop", "--rate=60", "--rate=99999/s"],
)
def test_wrong_options_are_refused(cli: Cli, option: str) -> None:
    refused = cli("configure", "q", option)

    assert refused.code == exits.USAGE
    assert option.partition("=")[0] in refused.err


def test_a_wrong_rate_names_the_word_that_removes_it(cli: Cli) -> None:
    assert cli("configure", "q", "--rate", "unlimited").err.endswith("or `default`\n")
    assert cli("limit", "openai", "--rate", "unlimited").err.endswith("or `none`\n")


def test_shared_limits_are_defined_changed_and_listed(cli: Cli, store: rota.Store) -> None:
    cli.ok("limit", "openai", "--max-running", "25", "--rate", "500/m")
    cli.ok("configure", "q", "--create", "--limits", "openai")
    store.queue("q").enqueue_many([1, 2])
    assert len(store.queue("q").claim_batch("worker", 9)) == 1

    # The rate stays as it is.
    (changed,) = cli.ok("limit", "openai", "--max-running", "10", "--json").json
    assert (changed["max_running"], changed["rate"], changed["running"]) == (10, "500/m", 1)
    (changed,) = cli.ok("limit", "openai", "--rate", "none", "--json").json
    assert (changed["max_running"], changed["rate"]) == (10, None)
    assert "openai" in cli.ok("limit").out
    assert cli("limit", "--rate", "1/s").code == exits.USAGE
    assert cli("limit", "opneai").code == exits.NOT_FOUND
