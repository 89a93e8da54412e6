"""`rota configure` and `rota limit`."""

from __future__ import annotations

import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Cli


def test_configure_sets_and_resets_options(cli: Cli, store: rota.Store) -> None:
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


def test_configure_rejects_a_misspelled_queue(cli: Cli, store: rota.Store) -> None:
    store.queue("invoices").enqueue(1)

    result = cli("configure", "invioces", "--max-running", "5")
    assert result.code == ExitCode.NOT_FOUND
    assert "Did you mean 'invoices'?" in result.err
    assert store.queues() == ["invoices"]

    cli.ok("configure", "invoices", "--max-running", "5")
    cli.ok("configure", "mail", "--max-running", "5", "--create")
    assert store.queues() == ["invoices", "mail"]


@pytest.mark.parametrize(
    "option",
    ["--ordered=3", "--max-running-per-group=0", "--nonsense=1", "--on-dead=stop", "--rate=60", "--rate=9999999/s"],
)
def test_invalid_options(cli: Cli, option: str) -> None:
    result = cli("configure", "q", option)

    assert result.code == ExitCode.USAGE
    assert option.partition("=")[0] in result.err


def test_invalid_rate_says_how_to_remove_the_limit(cli: Cli) -> None:
    assert cli("configure", "q", "--rate", "unlimited").err.endswith("pass 'default')\n")
    assert cli("limit", "openai", "--rate", "unlimited").err.endswith("pass 'none')\n")


def test_limit_changes_only_the_given_settings(cli: Cli, store: rota.Store) -> None:
    cli.ok("limit", "openai", "--max-running", "25", "--rate", "500/m")
    cli.ok("configure", "q", "--create", "--limits", "openai")
    store.queue("q").enqueue_many([1, 2])
    assert len(store.queue("q").claim_batch("worker", 9)) == 1

    (changed,) = cli.ok("limit", "openai", "--max-running", "10", "--json").json
    assert (changed["max_running"], changed["rate"], changed["running"]) == (10, "500/m", 1)
    (changed,) = cli.ok("limit", "openai", "--rate", "none", "--json").json
    assert (changed["max_running"], changed["rate"]) == (10, None)
    assert "openai" in cli.ok("limit").out
    assert cli("limit", "--rate", "1/s").code == ExitCode.USAGE
    assert cli("limit", "opneai").code == ExitCode.NOT_FOUND
