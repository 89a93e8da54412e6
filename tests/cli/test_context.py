"""Store selection, job selection and confirmation prompts."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import rota
from rota.cli import main
from rota.cli.errors import ExitCode
from rota.utils.redaction import redact_url
from support.cli import Cli, Result, Shell, Terminal, make_dead_letters, split_like_fish, states


def test_url_precedence(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROTA_URL", raising=False)
    for args, file in [
        (["--url", "sqlite:///a.db", "stats"], "a.db"),
        (["stats", "--url", "sqlite:///b.db"], "b.db"),
        (["--url", "sqlite:///a.db", "stats", "--url", "sqlite:///b.db"], "b.db"),
        (["stats"], "rota.db"),
    ]:
        assert main(args) == ExitCode.UNAVAILABLE
        assert f"/{file} does not exist" in capsys.readouterr().err
    monkeypatch.setenv("ROTA_URL", "sqlite:///env.db")
    assert main(["stats"]) == ExitCode.UNAVAILABLE
    assert "/env.db does not exist" in capsys.readouterr().err


def test_missing_module_names_the_variable_that_chose_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "elsewhere.py").write_text("import rota\napp = rota.App('sqlite:///shop.db')")
    monkeypatch.setattr(sys, "path", sys.path.copy())
    monkeypatch.setenv("ROTA_APP", "elsewhere:app")

    assert main(["migrate"]) == ExitCode.USAGE
    assert "run this in the app's directory, or change ROTA_APP" in capsys.readouterr().err

    monkeypatch.chdir(tmp_path)
    assert main(["migrate"]) == ExitCode.OK
    assert (tmp_path / "shop.db").exists()
    del sys.modules["elsewhere"]


APP = """
import os
import rota
default = rota.App()
named = rota.App("sqlite:///named.db")
opened = rota.App(rota.open("sqlite:///opened.db", durability="normal"))
os.chdir("/")
"""


@pytest.mark.long
def test_app_option_selects_the_store(shell: Shell) -> None:
    (shell.directory / "shop.py").write_text(APP)

    for app, file in [("default", "rota.db"), ("named", "named.db"), ("opened", "opened.db")]:
        assert shell.run("enqueue", "q", '"in"', "--app", f"shop:{app}").code == ExitCode.OK
        assert shell.run("--app", f"shop:{app}", "jobs", "q", "--json").json[0]["payload"] == "in"
        with rota.open(f"sqlite:///{shell.directory / file}") as store:
            assert store.queue("q").stats().pending == 1
    shell.env["ROTA_URL"] = "sqlite:///env.db"
    assert "/env.db does not exist" in shell.run("stats", "--app", "shop:default").err
    assert shell.run("stats", "--app", "shop:named").code == ExitCode.OK


@pytest.mark.parametrize(
    ("args", "message"),
    [
        ("stats --app nosuch", "no module named 'nosuch'"),
        ("stats --app=", "'' is not a module name"),
        ("stats --app shop --url sqlite:///rota.db", "--app and --url both select a store"),
    ],
)
def test_invalid_app_option(args: str, message: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(args.split()) == ExitCode.USAGE
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("args", [["--url", "", "stats"], ["stats", "--url="], ["copy", "--to", ""]])
def test_empty_url_is_rejected(args: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(args) == ExitCode.USAGE
    assert "the URL is empty" in capsys.readouterr().err


def test_memory_url_is_rejected(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--url", "memory://jobs", "stats"]) == ExitCode.USAGE
    assert "memory://jobs exists only inside one process" in capsys.readouterr().err


@pytest.mark.parametrize(
    "url",
    [
        "postgresql://user:hunter2@localhost:1/db",
        "postgresql://user:hunter2/x@localhost:1/db",
        "postgresql://user:a@hunter2@localhost:1/db?sslmode=require",
        "postgresql://user:hunter2?#@localhost:1/db",
        "postgresql:/user:hunter2@localhost:1/db",
        "postgresql://localhost:1/db?user=u&password=hunter2",
        "postgresql://localhost:1/db?sslpassword=hunter2&x=1",
    ],
)
def test_passwords_are_never_shown(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert "hunter2" not in redact_url(url)
    assert main(["--url", url, "stats"]) in (ExitCode.USAGE, ExitCode.UNAVAILABLE)
    assert "hunter2" not in "".join(capsys.readouterr())


@pytest.mark.parametrize(
    "args", [("stats",), ("jobs", "q"), ("show", "1"), ("pause", "q"), ("purge", "q", "--yes"), ("sweep",)]
)
def test_inspection_does_not_create_a_database(
    args: tuple[str, ...], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["--url", f"sqlite:///{tmp_path / 'none.db'}", *args]) == ExitCode.UNAVAILABLE
    assert "none.db does not exist" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


def test_misspelled_queue_gets_a_suggestion(cli: Cli, store: rota.Store) -> None:
    store.queue("mail").enqueue(1)

    assert "Did you mean 'mail'?" in cli.ok("jobs", "mails").err


def test_job_ids_are_found_across_queues(cli: Cli, store: rota.Store) -> None:
    ids = [store.queue(name).enqueue(1, delay=3600) for name in ("a", "b")]
    args = [*map(str, ids), "--json"]

    assert cli.ok("run-now", *args).json == ids
    for name in ("a", "b"):
        store.queue(name).claim_one().fail()
    assert cli.ok("redrive", *args).json["ids"] == ids
    assert cli.ok("explain", str(ids[1]), "--json").json["claimable"]
    assert cli.ok("cancel", *args).json == ids
    assert {entry.queue for entry in store.audit_log()} == {"a", "b"}


def test_numeric_queue_name_is_never_confused_with_a_job(cli: Cli, store: rota.Store) -> None:
    job_id = store.queue("q").enqueue(1)
    store.queue(str(job_id)).enqueue_many([2, 3])
    store.queue("999").enqueue(4)

    assert cli("purge", str(job_id), "--yes").code == ExitCode.USAGE
    assert cli.ok("purge", "--queue", str(job_id), "--yes", "--json").json == 2
    assert cli.ok("purge", "999", "--yes", "--json").json == 1
    assert states(store) == ["pending"]


@pytest.mark.parametrize("args", [("redrive", "q", "--all"), ("purge", "q", "--state", "dead")])
def test_bulk_changes_require_yes_without_a_terminal(cli: Cli, store: rota.Store, args: tuple[str, ...]) -> None:
    make_dead_letters(store, 3)

    result = cli(*args)
    assert result.code == ExitCode.USAGE
    assert "add --yes" in result.err
    assert states(store) == ["dead"] * 3

    cli.ok(*args, "--yes")
    assert "dead" not in states(store)


@pytest.mark.parametrize(("keys", "code", "left"), [(b"y\n", 0, 2), (b"\n", 1, 5), (b"\x03", 130, 5)])
def test_prompt_covers_only_the_jobs_it_counted(
    shell: Shell, terminal: Callable[..., Terminal], keys: bytes, code: int, left: int
) -> None:
    with shell.open() as store:
        make_dead_letters(store, 3)
        shown = terminal("purge", "q", "--state", "dead")
        shown.wait_for_prompt(b"[y/N]")
        make_dead_letters(store, 2)
        os.write(shown.master, keys)

        assert shown.finish().code == code
        assert shown.shows(b"delete 3 dead jobs")
        assert states(store) == ["dead"] * left


def test_url_may_ask_to_create_the_store(postgres_url: str) -> None:
    assert main(["stats", "--url", f"{postgres_url}?create=true"]) == 0


@pytest.mark.parametrize(
    ("app_url", "exported", "option", "purged"),
    [
        ("'sqlite:///live.db'", "staging.db", [], None),
        ("'sqlite:///live.db'", "./live.db", [], "live.db"),
        ("", "staging.db", [], "staging.db"),
        ("'sqlite:///live.db'", "staging.db", ["--app", "shop"], "live.db"),
        ("'sqlite:///live.db'", "staging.db", ["--url", "sqlite:///staging.db"], "staging.db"),
    ],
)
def test_rota_app_and_rota_url_must_agree(
    shell: Shell, run_here: Callable[..., Result], app_url: str, exported: str, option: list[str], purged: str | None
) -> None:
    (shell.directory / "shop.py").write_text(f"import rota\napp = rota.App({app_url})")
    files = ["live.db", "staging.db"]
    for file in files:
        run_here("enqueue", "mail", "1", "--url", f"sqlite:///{file}")
    shell.env |= {"ROTA_APP": "shop", "ROTA_URL": f"sqlite:///{exported}"}

    result = run_here("purge", "mail", "--yes", *option)

    for file in files:
        assert len(run_here("jobs", "--json", "--url", f"sqlite:///{file}").json) == (file != purged)
        assert purged or file in result.err
    assert result.code == (ExitCode.OK if purged else ExitCode.USAGE)


def test_audited_command_is_safe_in_fish(cli: Cli, store: rota.Store) -> None:
    name = "a\\'; echo b; #"
    store.queue(name).enqueue(1)
    cli.ok("pause", name)
    assert split_like_fish(store.audit_log()[0].command) == ["rota", "pause", name]
