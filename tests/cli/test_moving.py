"""``rota copy``, ``rota export`` and ``rota import``."""

from __future__ import annotations

import itertools
import re
import signal
from collections.abc import Callable
from pathlib import Path

import pytest

import rota
from cli.conftest import Cli, Shell, Terminal
from rota.client import transfer as moving
from rota.engines.protocol import Engine
from support.wait import PATIENCE, until


def test_a_copy_says_what_it_did_and_can_be_taken_back(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("mail").enqueue_many([1, 2, 3])
    target = f"sqlite:///{tmp_path / 'new.db'}"

    result = cli.ok("copy", "--to", target)
    assert result.out == f"copied 3 jobs to {target}, and found them there\n"
    assert "its jobs move to another store" in cli.ok("stats").out
    store.queue("mail").enqueue(4)
    result = cli.ok("copy", "--to", target)
    assert result.out == f"copied 1 job to {target}, and found them there; an earlier run has stored 3 jobs\n"
    with rota.open(target) as copied:
        assert [job.payload for job in copied.queue("mail").claim_batch("worker", 5)] == [1, 2, 3, 4]

    cli.ok("copy", "--undo")
    assert len(store.queue("mail").claim_batch("worker", 5)) == 4


def test_an_export_goes_through_a_pipe(cli: Cli, store: rota.Store, shell: Shell) -> None:
    store.queue("mail").enqueue("naïve 😀")
    exported = cli.ok("export").out

    result = shell.run("--url", "sqlite:///new.db", "import", "--json", stdin=exported)
    assert result.json["imported"]["job"] == 1
    result = shell.run("--url", "sqlite:///new.db", "import", stdin=exported)
    assert result.out == "stored no jobs in sqlite:///new.db; an earlier run has stored 1 job\n"
    with rota.open(f"sqlite:///{shell.place / 'new.db'}") as copied:
        assert copied.queue("mail").jobs()[0].payload == "naïve 😀"


def test_an_import_names_the_line_and_the_field_that_are_wrong(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    store.queue("mail", ordered=True).enqueue_many([1, 2, 3])
    exported = cli.ok("export").out
    for old, new, message in [
        ('"run_at":', '"other":', "line 3, field 'run_at': missing"),
        ('"priority":0', '"priority":"high"', "line 3, field 'priority': expected int, got 'high'"),
        ('"options":', '"other":', "line 2, field 'options': missing"),
        ('"queues":', '"other":', "line 1, field 'queues': missing"),
        ('"counts":', '"other":', "line 6, field 'counts': missing"),
        ('{"end":', '{"job":', "line 6, field 'queue': missing"),
        ('{"queue":{', '{"queue":0,"job":{', "line 2 is not complete or does not belong to an export"),
    ]:
        assert old in exported
        result = cli("import", "--url", f"sqlite:///{tmp_path}/new.db", stdin=exported.replace(old, new, 1))
        assert (result.code, message in result.err) == (2, True), result
    assert not (tmp_path / "new.db").exists()


def test_a_copy_waits_for_workers_and_then_follows_producers(shell: Shell) -> None:
    with shell.open() as old, rota.open(f"sqlite:///{shell.place / 'new.db'}") as new:
        old.queue("mail").enqueue_many(["running", "waiting"])
        (held,) = old.queue("mail").claim_batch("ada's worker", 1, visibility=PATIENCE)
        command = shell.start("copy", "--to", "sqlite:///new.db", "--follow")
        assert command.stderr is not None
        assert "waiting for worker ada's worker, which has job 1 of queue 'mail'" in command.stderr.readline()
        held.ack()

        until(lambda: new.queue("mail").claim_one())
        assert "following the old store" in command.stderr.readline()
        late = old.queue("mail").enqueue("late")
        until(lambda: new.queue("mail").get_job(late))
        command.send_signal(signal.SIGINT)
        assert command.wait(PATIENCE) == 0
        command.communicate()
        assert [job.payload for job in new.queue("mail").jobs()] == ["waiting", "late"]


def test_following_goes_on_after_an_outage(
    cli: Cli, store: rota.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy, rounds = moving.copy, itertools.count()

    def fail_once(old: Engine, new: Engine, report: moving.Report) -> moving.State:
        if next(rounds) == 2:
            store.queue("mail").enqueue("late")
            raise rota.EngineUnavailable("the server restarts")
        if new.queue("mail", {}).stats().pending:
            raise KeyboardInterrupt
        return copy(old, new, report)

    monkeypatch.setattr(moving, "copy", fail_once)
    result = cli.ok("copy", "--to", f"sqlite:///{tmp_path / 'new.db'}", "--follow")
    assert "the server restarts; trying again" in result.err
    assert "1 new job copied" in result.err


def test_a_copy_that_fails_says_that_the_old_store_has_stopped(
    cli: Cli, store: rota.Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*arguments: object) -> None:
        raise rota.EngineUnavailable("the server restarts")

    store.queue("mail").enqueue(1)
    monkeypatch.setattr(moving, "write", fail)
    result = cli("copy", "--to", f"sqlite:///{tmp_path / 'new.db'}")
    assert result.code == 3
    assert "hands out no jobs now: the same command goes on" in result.err


def test_a_terminal_shows_the_progress_and_what_to_do_next(shell: Shell, terminal: Callable[..., Terminal]) -> None:
    with shell.open() as store:
        store.queue("mail").enqueue_many(range(50))
    screen = terminal("copy", "--to", "sqlite:///new.db", columns=300)

    until(lambda: screen.shows(b"stop the old ones"))
    assert re.search(rb"\r\d+ jobs\x1b\[K", screen.output)
    assert b"copied 50 jobs to sqlite:///new.db" in screen.output
    assert b"rota copy --from sqlite:///rota.db --undo" in screen.output


@pytest.mark.parametrize(
    ("code", "message", "words"),
    [
        (2, "name the new store with --to URL", ["copy"]),
        (2, "name the new store with --to URL", ["copy", "--to", "sqlite:///new.db", "--undo"]),
        (2, "'mysql://x' is not the URL of an engine", ["copy", "--to", "mysql://x"]),
        (2, "exists only inside one process", ["copy", "--to", "memory://x"]),
        (3, "does not exist", ["copy", "--from", "sqlite:///missing.db", "--to", "sqlite:///new.db"]),
        (3, "the folder", ["copy", "--to", "sqlite:////missing/folder/new.db"]),
        (4, "cannot use 'missing.jsonl'", ["import", "missing.jsonl"]),
        (2, "line 1 is not the beginning of an export", ["import", "notes.txt"]),
    ],
)
def test_what_cannot_be_moved_is_refused_before_any_effect(
    cli: Cli,
    store: rota.Store,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    code: int,
    message: str,
    words: list[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "notes.txt").write_text("{}\n")
    store.queue("mail").enqueue(1)

    result = cli(*words)
    assert result.code == code
    assert message in result.err
    assert store.queue("mail").claim_one() is not None
