"""``rota workers`` and ``rota log``."""

from __future__ import annotations

import getpass
import json
import re
from pathlib import Path
from typing import Any

import pytest
import uvicorn

import rota
from rota.cli import exits, main
from rota.core import rules
from rota.core.models import WorkerReport
from rota.core.units import MICROSECONDS

from .conftest import Cli


def test_workers_shows_what_they_run(cli: Cli, store: rota.Store) -> None:
    assert cli.ok("workers").out.startswith("(no workers of ")
    engine = store.session.engine
    running = [(17, "mails", "digest", engine.now() - 90 * MICROSECONDS)]
    about = {"host": "h1", "version": "0.1.0", "process": 7, "queues": ["mails", "images"], "concurrency": 5}
    engine.monitoring.report(WorkerReport("w1", json.dumps(about | {"busy": 1, "running": running}), [], []))

    head, line = cli.ok("workers").out.splitlines()

    assert head.split()[:3] == ["WORKER", "SEEN", "RUNNING"]
    assert "1 of 5   mails, images  17 of mails for " in line
    (document,) = cli.ok("workers", "--json").json
    assert (document["id"], document["lost"], document["running"][0]["name"]) == ("w1", False, "digest")


def test_log_shows_changes_as_commands(cli: Cli, store: rota.Store) -> None:
    queue = store.queue("mails")
    first, *_ = queue.enqueue_many(["a", "b", "c"])
    cli.ok("jobs", "mails")
    cli.ok("configure", "mails")
    assert cli("cancel", "mails", str(first), "999").code == exits.NOT_FOUND
    cli.ok("pause", "mails", "--group", "it's", "--reason", "no stock")
    cli.ok("resume", "mails", "--json")
    cli.ok("configure", "mails", "--max-running", "5")
    cli.ok("limit", "api", "--rate", "60/m")
    cli.ok("purge", "mails", "--yes")
    assert queue.purge() == 0

    actions = store.audit_log()

    assert [action.command for action in reversed(actions)] == [
        f"rota cancel mails {first} 999",
        "rota pause mails --group 'it'\"'\"'s' --reason 'no stock'",
        "rota configure mails --max-running 5",
        "rota limit api --rate 60/m",
        "rota purge mails --yes",
    ]
    assert {action.who.split("@")[0] for action in actions} == {getpass.getuser()}
    assert (actions[-1].queue, actions[-1].ids, actions[-1].outcome) == ("mails", [first], f"cancelled: {first}")
    head, newest, *_ = cli.ok("log").out.splitlines()
    assert head.split() == ["ID", "WHEN", "WHO", "COMMAND", "OUTCOME"]
    assert "  rota purge mails --yes  " in newest
    assert newest.endswith("  deleted 2 jobs of queue 'mails'")
    older = cli.ok("log", "--limit", "1", "--before", str(actions[0].id), "--json").json
    assert [one["command"] for one in older] == ["rota limit api --rate 60/m"]


def test_a_change_succeeds_even_if_it_cannot_be_logged(
    cli: Cli, store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*args: object, **kwargs: object) -> None:
        raise rota.EngineBusy("locked")

    store.queue("mails").enqueue("a")
    monkeypatch.setattr(rota.Store, "log_action", refuse)

    result = cli.ok("purge", "mails", "--yes")

    assert (store.queue("mails").jobs(), result.err) == ([], "rota: `rota log` will not show this: locked\n")


def test_the_log_shows_an_interrupted_redrive(cli: Cli, store: rota.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    queue = store.queue("mails")
    queue.enqueue_many(range(3))
    for job in queue.claim_batch("w", 3):
        job.fail("broken")
    monkeypatch.setattr(rules, "CLEANUP_LIMIT", 2)
    parts = iter([rules.spread])

    def interrupt_the_second(*args: Any) -> Any:
        spread = next(parts, None)
        if spread is None:
            raise KeyboardInterrupt
        return spread(*args)

    monkeypatch.setattr(rules, "spread", interrupt_the_second)
    assert cli("redrive", "mails", "--all", "--yes").code == exits.INTERRUPTED
    assert queue.stats().dead == 1
    (action,) = store.audit_log()
    assert (action.command, action.outcome) == (
        "rota redrive mails --all --yes",
        "interrupted, so some of them may run again",
    )


def test_the_page_names_its_file_and_does_not_create_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(uvicorn.Server, "run", lambda server, sockets: None)
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROTA_URL", raising=False)
    words = "web", "--port", "0"

    assert main(words) == exits.OK
    assert f"{tmp_path}/rota.db does not exist" in capsys.readouterr().err
    assert not list(tmp_path.iterdir())

    rota.open().close()
    assert main(words) == exits.OK
    assert capsys.readouterr().err == f"rota: showing {tmp_path}/rota.db\n"


def test_the_token_of_the_page_gets_into_no_log(cli: Cli, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uvicorn.Server, "run", lambda server, sockets: None)
    monkeypatch.delenv("ROTA_WEB_TOKEN", raising=False)
    open_to_all = "web", "--port", "0", "--host", "0.0.0.0"

    assert re.search(r"/\?token=[\w-]{32}\n", cli.ok("web", "--port", "0").out)
    refused = cli(*open_to_all)
    assert (refused.code, refused.out) == (exits.USAGE, "")
    assert "set ROTA_WEB_TOKEN" in refused.err
    monkeypatch.setenv("ROTA_WEB_TOKEN", "secret")
    assert cli.ok(*open_to_all).out.endswith("/?token=$ROTA_WEB_TOKEN\n")
