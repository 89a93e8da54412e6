"""Escaping, colour and table layout."""

from __future__ import annotations

import re
from collections.abc import Callable

import click
import pytest

import rota
from rota.cli.errors import ExitCode
from rota.cli.output import escape
from support.cli import Cli, Shell, Terminal, dead_letter, make_dead_letters, states

# Sets the window title, clears the screen and reverses the text.
HOSTILE = "\x1b]0;owned\x07\x1b[2J\r\n\x9b31m\u202eevil\u2028"


def test_escape_makes_control_characters_visible() -> None:
    assert escape("a\nb\tc\r\x1b[0m\x9b\x7f\u202e\u2028\ud800\ufeff") == (
        "a\\nb\\tc\\r\\x1b[0m\\x9b\\x7f\\u202e\\u2028\\ud800\\ufeff"
    )
    assert escape("plain ünïcode 🦜") == "plain ünïcode 🦜"


@pytest.mark.parametrize(
    "name",
    [
        "it's; DROP TABLE jobs; --",
        "/* comment",
        "a b",
        "n" * 255,
        "🦜",
        "100%s {0}",
        "e\u0301",
        "--json",
        "[/red] :smile:",
    ],
)
def test_names_are_printed_verbatim(cli: Cli, store: rota.Store, name: str) -> None:
    assert cli.ok("enqueue", "--group", "g", "--", name, "1").out == "1\n"

    assert store.queues() == [name]
    assert cli.ok("stats").out.splitlines()[1].startswith(name[:100])
    assert [job["payload"] for job in cli.ok("jobs", "--json", "--", name).json] == [1]


def test_stored_text_cannot_control_the_terminal(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("q")
    queue.enqueue(HOSTILE, group="g\u202e", headers={"h": "\x1b[2J"})
    for job in queue.claim_batch("w", 1):
        job.fail(HOSTILE)
    queue.pause("g\u202e", reason=HOSTILE)

    for args in [("jobs", "q"), ("dead", "q"), ("failures",), ("show", "1"), ("groups", "q"), ("explain", "q", "1")]:
        for text in (cli.ok(*args).out, cli.ok(*args, "--json").out):
            assert not re.search("[\x00-\x09\x0b-\x1f\x7f-\x9f\u202e\u2028]", text), args
    assert cli.ok("show", "1", "--json").json["payload"] == HOSTILE
    assert "\x1b" not in cli("jobs", "q\x1b[2J").err


def test_undecodable_payload_shows_the_reason(cli: Cli, store: rota.Store) -> None:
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


@pytest.mark.long
@pytest.mark.parametrize("command", ["stats", "jobs q", "dead q", "groups q"])
def test_tables_fit_a_narrow_terminal(shell: Shell, terminal: Callable[..., Terminal], command: str) -> None:
    with shell.open() as store:
        queue = store.queue("q", on_dead="pause")
        queue.enqueue(HOSTILE * 9, group="a long group name " * 3, name="a long task name " * 3)
        queue.claim_one().fail(HOSTILE * 9)
    shell.env["NO_COLOR"] = "1"

    text = terminal(*command.split(), columns=60).finish().out

    assert "\x1b" not in text
    table, _, _ = text.partition("\n\n")
    assert max(map(len, table.splitlines())) <= 60
    assert ("Widen the terminal" if command == "jobs q" else " rota ") in text


@pytest.mark.long
@pytest.mark.parametrize("command", ["--help", "stats", "failures"])
def test_color_honors_no_color(shell: Shell, terminal: Callable[..., Terminal], command: str) -> None:
    with shell.open() as store:
        make_dead_letters(store, 1)

    assert re.search(r"\x1b\[3\dm", terminal(command).finish().out)
    shell.env["NO_COLOR"] = "1"
    assert "\x1b" not in terminal(command).finish().out


def test_suggested_commands_can_be_pasted(shell: Shell, terminal: Callable[..., Terminal]) -> None:
    url = f"sqlite:///{shell.directory}/other store.db"
    with rota.open(url) as store:
        dead_letter(store, {"ada": "it's $broken"})
        text = click.unstyle(terminal("failures", "--url", url).finish().out)
        (command,) = re.findall(r"^Retry: +(.*)", text, re.MULTILINE)

        assert shell.line(f"{command} --yes").code == ExitCode.OK
        assert states(store) == ["pending"]
