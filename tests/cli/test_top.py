"""``rota top``, and what every command prints on a terminal."""

from __future__ import annotations

import os
import re
import signal
from collections.abc import Callable

import pytest

import rota
from rota.cli import exits
from support.wait import PATIENCE, until

from .conftest import Cli, Shell, Terminal

termios = pytest.importorskip("termios")


def test_top_without_a_terminal_prints_once(cli: Cli, store: rota.Store) -> None:
    store.queue("mails").enqueue_many(range(5))
    store.queue("mails").claim_batch("w-\u202e1", 2)
    store.transport("orders").publish("ada", "created")
    store.queue("idle").pause(reason="stocktaking")

    queues, jobs = cli.ok("top").out.split("\n\n")

    assert [line.split()[:5] for line in queues.splitlines()[1:]] == [
        ["idle", "0", "0", "0", "0"],
        ["mails", "3", "2", "0", "0"],
        ["orders", "1", "0", "0", "0"],
    ]
    assert "stocktaking" in queues
    assert jobs.count("w-\\u202e1") == 2
    assert "orders" not in cli.ok("top", "mails").out


def test_top_of_many_queues_and_jobs_is_short(cli: Cli, store: rota.Store) -> None:
    for number in range(20):
        store.queue(f"queue-{number:02}").enqueue_many(range(number))
    store.queue("queue-19").claim_batch("w", 15)

    out = cli.ok("top").out

    assert "(4 more with fewer jobs)" in out
    assert "queue-19" in out
    assert len(out.splitlines()) < 35


def test_top_finds_the_fullest_of_very_many_queues(cli: Cli, store: rota.Store) -> None:
    with store.transaction() as tx:
        for number in range(120):
            store.queue(f"customer-{number:03}").enqueue(1, tx=tx)
        store.queue("videos").enqueue_many(range(50), tx=tx)

    out = cli.ok("top").out
    assert "videos" in out
    assert "(106 more with fewer jobs)" in out


def test_interval_must_be_a_time(cli: Cli) -> None:
    assert cli("top", "--interval", "0").code == exits.USAGE


# -- On a terminal -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("end", "code"), [("q", exits.OK), ("ctrl-c", exits.OK), ("sigterm", 128 + signal.SIGTERM)])
def test_top_restores_the_terminal(shell: Shell, terminal: Callable[..., Terminal], end: str, code: int) -> None:
    with shell.open() as store:
        store.queue("some-queue").enqueue(1)
    shown = terminal("top", "--interval", "1h")
    until(lambda: shown.shows(b"some-queue"))
    assert not termios.tcgetattr(shown.other)[3] & termios.ICANON

    if end == "sigterm":
        shown.process.terminate()
    else:
        os.write(shown.own, b"q" if end == "q" else b"\x03")

    assert shown.process.wait(PATIENCE) == code
    until(lambda: shown.shows(b"\x1b[?25h\x1b[?1049l"))
    assert termios.tcgetattr(shown.other) == shown.before
    assert b"Traceback" not in shown.output


def test_top_prints_once_on_a_terminal_without_control_sequences(
    shell: Shell, terminal: Callable[..., Terminal]
) -> None:
    with shell.open() as store:
        store.queue("some-queue").enqueue(1)
    shell.env["TERM"] = "dumb"

    shown = terminal("top")

    assert shown.process.wait(PATIENCE) == exits.OK
    assert shown.shows(b"some-queue")
    assert b"\x1b" not in shown.output


def test_top_is_not_higher_than_the_terminal(shell: Shell, terminal: Callable[..., Terminal]) -> None:
    with shell.open() as store:
        for number in range(30):
            store.queue(f"queue-{number:02}").enqueue(1)

    shown = terminal("top", lines=10)
    until(lambda: shown.shows(b"\x1b[J"))

    assert shown.output.partition(b"\x1b[J")[0].count(b"\n") == 9


@pytest.mark.parametrize("words", [("stats",), ("jobs", "q"), ("dead", "q"), ("groups", "q"), ("show", "1")])
def test_tables_fit_a_narrow_terminal_without_colours(
    shell: Shell, terminal: Callable[..., Terminal], words: tuple[str, ...]
) -> None:
    with shell.open() as store:
        queue = store.queue("q", on_dead="pause")
        queue.enqueue({"text": "\x1b[31mred " * 9}, group="a long name of a group", name="a long name of a task")
        for job in queue.claim_batch("a long id of a worker", 1):
            job.fail("a long error\x1b[2J " * 9)

    shown = terminal(*words, columns=60)
    shown.process.wait(PATIENCE)
    until(lambda: shown.shows(b"\n"))

    text = shown.output.decode()
    assert "\x1b" not in text
    if words[0] != "show":
        table = text.partition("\r\n\r\n")[0].splitlines()
        assert max(map(len, table)) <= 60
        assert re.search("See .* `rota (dead q|show 1|explain q)", text) or words[0] == "jobs"


def test_failures_show_the_whole_cause_in_80_columns(shell: Shell, terminal: Callable[..., Terminal]) -> None:
    place = 'File "/srv/shop/mails.py", line 12, in send_receipt'
    error = f"Traceback (most recent call last):\n  {place}\nsmtplib.SMTPServerDisconnected: Connection closed"
    with shell.open() as store:
        store.queue("mails").enqueue(1)
        for job in store.queue("mails").claim_batch("w", 1):
            job.fail(error)

    shown = terminal("failures", columns=80)

    assert shown.process.wait(PATIENCE) == exits.OK
    assert shown.shows(b"  mails  SMTPServerDisconnected  send_receipt, shop/mails.py:12  ")
