"""What all commands share: arguments, the URL, errors and tables."""

from __future__ import annotations

import subprocess
import sys
from argparse import ArgumentTypeError
from pathlib import Path

import pytest

import rota
from rota.cli import exits, main
from rota.cli.output import duration_text, error_line, escape, relative_text, table_lines, time_text
from rota.cli.parser import COMMANDS, build_parser
from rota.cli.values import duration
from rota.core.redaction import masked

from .conftest import Cli, Shell

Capture = pytest.CaptureFixture[str]


# -- Arguments ---------------------------------------------------------------------------------------------------------


def test_help_lists_commands_and_exit_codes(capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "200")
    assert main([]) == main(["--help"]) == exits.OK

    text = capsys.readouterr().out
    assert all(f"\n  {name} " in text for name in COMMANDS)
    assert all(f"{code:>3}  {meaning}" in text for code, meaning in exits.MEANING.items())


@pytest.mark.parametrize("command", COMMANDS)
def test_every_command_has_help(command: str, capsys: Capture, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")
    assert main([command, "--help"]) == exits.OK
    text = capsys.readouterr().out
    assert text.startswith(f"usage: rota {command}")
    assert max(map(len, text.splitlines())) <= 80


def test_wrong_arguments_show_the_usage_of_their_command(capsys: Capture) -> None:
    assert main(["nonsense"]) == main(["job"]) == exits.USAGE
    assert main(["jobs", "--nonsense", "q"]) == exits.USAGE

    error = capsys.readouterr().err
    assert "there is no command 'nonsense': `rota --help` lists all" in error
    assert "did you mean `rota jobs`?" in error
    assert "usage: rota jobs" in error
    assert "rota jobs: error: unrecognized arguments: --nonsense" in error


def test_names_of_other_libraries_lead_to_the_command(capsys: Capture) -> None:
    for name, command in {"worker": "run", "requeue": "redrive", "retry": "redrive", "info": "stats"}.items():
        assert main([name]) == exits.USAGE
        assert f"there is no command {name!r}: did you mean `rota {command}`?" in capsys.readouterr().err


def test_program_of_work_keeps_its_options() -> None:
    arguments = build_parser().parse_args(["--url", "u", "work", "q", "-j", "3", "--", "cmd", "--url", "x", "--", "y"])

    assert (arguments.url, arguments.queues, arguments.parallel) == ("u", ["q"], 3)
    assert arguments.program == ["cmd", "--url", "x", "--", "y"]


def test_durations_have_units() -> None:
    texts = {"5": 5, "0.25": 0.25, "250ms": 0.25, "90s": 90, "5m": 300, "2h": 7_200, "1d": 86_400}

    assert {text: duration(text) for text in texts} == texts
    for text in ("", "5x", "nan", "inf", "-5", "1 s"):
        with pytest.raises(ArgumentTypeError, match="is not a duration"):
            duration(text)


# -- The store ---------------------------------------------------------------------------------------------------------


def test_url_comes_from_the_option_or_the_environment(
    tmp_path: Path, capsys: Capture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROTA_URL", raising=False)
    for words, file in [
        (["--url", "sqlite:///a.db", "stats"], "a.db"),
        (["stats", "--url", "sqlite:///b.db"], "b.db"),
        (["--url", "sqlite:///a.db", "stats", "--url", "sqlite:///b.db"], "b.db"),
        (["stats"], "rota.db"),
    ]:
        assert main(words) == exits.UNAVAILABLE
        assert f"/{file} does not exist" in capsys.readouterr().err
    monkeypatch.setenv("ROTA_URL", "sqlite:///env.db")
    assert main(["stats"]) == exits.UNAVAILABLE
    assert "/env.db does not exist" in capsys.readouterr().err


APP = """
import os
import rota
default = rota.App()
named = rota.App("sqlite:///named.db")
opened = rota.App(rota.open("sqlite:///opened.db", durability="normal"))
os.chdir("/")
"""


def test_commands_use_the_store_of_an_app(shell: Shell) -> None:
    (shell.place / "shop.py").write_text(APP)

    for app, file in [("default", "rota.db"), ("named", "named.db"), ("opened", "opened.db")]:
        assert shell.run("enqueue", "q", '"in"', "--app", f"shop:{app}").code == exits.OK
        assert shell.run("--app", f"shop:{app}", "jobs", "q", "--json").json[0]["payload"] == "in"
        with rota.open(f"sqlite:///{shell.place / file}") as store:
            assert store.queue("q").stats().pending == 1
    shell.env["ROTA_URL"] = "sqlite:///env.db"
    assert "/env.db does not exist" in shell.run("stats", "--app", "shop:default").err
    assert shell.run("stats", "--app", "shop:named").code == exits.OK


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("stats --app nosuch", "there is no module 'nosuch'"),
        ("stats --app=", "'' is not the name of a module"),
        ("stats --app shop --url sqlite:///rota.db", "--app and --url both name a store"),
    ],
)
def test_wrong_app_is_refused(words: str, message: str, capsys: Capture) -> None:
    assert main(words.split()) == exits.USAGE
    assert message in capsys.readouterr().err


@pytest.mark.parametrize("words", [["--url", "", "stats"], ["stats", "--url="], ["copy", "--to", ""]])
def test_empty_url_is_refused_because_a_variable_may_be_missing(words: list[str], capsys: Capture) -> None:
    assert main(words) == exits.USAGE
    assert "the URL is empty" in capsys.readouterr().err


def test_memory_is_refused_because_no_other_process_has_it(capsys: Capture) -> None:
    assert main(["--url", "memory://jobs", "stats"]) == exits.USAGE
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
def test_passwords_are_never_shown(url: str, capsys: Capture) -> None:
    assert "hunter2" not in masked(url)
    assert main(["--url", url, "stats"]) in (exits.USAGE, exits.UNAVAILABLE)
    assert "hunter2" not in "".join(capsys.readouterr())


def test_migrate_prepares_a_database(empty_postgres_url: str, cli: Cli) -> None:
    command = ["--url", empty_postgres_url]

    refused = cli(*command, "stats")
    assert refused.code == exits.UNAVAILABLE
    assert f"run `rota migrate --url {empty_postgres_url}`" in refused.err
    assert "CREATE TABLE" in cli.ok(*command, "migrate", "--sql").out
    assert cli(*command, "stats").code == exits.UNAVAILABLE
    for _ in range(2):
        assert cli.ok(*command, "migrate", "--json").json["schema_version"] >= 1
    assert cli.ok(*command, "migrate", "--sql").out == "-- The schema is up to date.\n"
    cli.ok(*command, "stats")


# -- Text --------------------------------------------------------------------------------------------------------------


def test_escaped_text_is_visible_and_harmless() -> None:
    assert escape("a\nb\tc\r\x1b[0m\x9b\x7f\u202e\u2028\ud800\ufeff") == (
        "a\\nb\\tc\\r\\x1b[0m\\x9b\\x7f\\u202e\\u2028\\ud800\\ufeff"
    )
    assert escape("plain ünïcode 🦜") == "plain ünïcode 🦜"


def test_times_have_fitting_units() -> None:
    durations = {0.25: "250ms", 5.25: "5.2s", 90: "90s", 600: "10m", 7_199: "2h", 9_000: "2.5h", 864_000: "10d"}

    assert {seconds: duration_text(seconds) for seconds in durations} == durations
    assert [relative_text(at, 100) for at in (10, 100.2, 400)] == ["90s ago", "now", "in 5m"]
    assert time_text(4e12, 0).startswith("4000000000000 s after 1970")


def test_table_fits_the_terminal_and_keeps_digits() -> None:
    rows = [(9007199254740993, "pending", None, "x" * 300), (1, "dead", "", "漢字" * 30)]

    lines = table_lines(("id", "state", "group", "payload"), rows, 60)

    assert lines[0] == "              ID  STATE    PAYLOAD"
    assert lines[1] == "9007199254740993  pending  " + "x" * 32 + "…"
    assert lines[2] == "               1  dead     " + "漢字" * 8 + "…"


def test_columns_without_space_are_named() -> None:
    rows = [("mails", 7, "wrong address", "x" * 30)]

    assert table_lines(("queue", "dead", "reason", "payload"), rows, 23) == [
        "QUEUE  DEAD  REASON",
        "mails     7  wrong add…",
        "(no space for PAYLOAD)",
    ]
    assert max(map(len, table_lines(("queue", "dead", "reason", "payload"), rows, 5))) <= 5


@pytest.mark.parametrize(
    ("raised", "line"),
    [
        ("raise ValueError('no number\\nat all') from KeyError('a')", "ValueError: no number"),
        ("raise ExceptionGroup('two', [ValueError('a')])", "ExceptionGroup: two (1 sub-exception)"),
        ("raise KeyError", "KeyError"),
    ],
)
def test_error_line_is_what_was_raised_last(raised: str, line: str) -> None:
    done = subprocess.run([sys.executable, "-c", raised], capture_output=True, text=True, check=False)

    assert error_line(done.stderr) == line


def test_error_line_without_traceback_is_the_error() -> None:
    assert error_line("no connection") == "no connection"
    assert error_line(None) == ""


# -- The process -------------------------------------------------------------------------------------------------------


def test_start_imports_little(shell: Shell) -> None:
    shell.enqueue(1)
    probe = "import sys; from rota.cli import main; main(['stats']); print(sorted(sys.modules))"
    loaded = shell.line(f'{sys.executable} -c "{probe}"').out

    assert "'rota.cli.stats'" in loaded
    assert "'rota.worker" not in loaded
    assert "'rota.cli.jobs'" not in loaded


def test_reader_that_ends_early_is_no_error(shell: Shell) -> None:
    shell.enqueue(*(f"{'x' * 200}{n}" for n in range(5_000)))

    result = shell.line("{ rota jobs q --limit 5000; echo $? >&2; } | head -1")

    assert result.out.split()[0] == "ID"
    assert result.err == f"{exits.BROKEN_PIPE}\n"


def test_full_disk_is_reported_once(shell: Shell) -> None:
    shell.enqueue(1)

    result = shell.line("rota stats > /dev/full")

    assert (result.code, result.err) == (exits.FAILED, "rota: [Errno 28] No space left on device\n")


def test_streams_that_the_parent_has_closed_are_empty(shell: Shell) -> None:
    assert shell.line("rota enqueue q 1 <&- >&- 2>&-").code == exits.OK
    assert shell.line("rota enqueue q - <&-").code == exits.USAGE
    assert shell.line("rota purge q <&-").code == exits.USAGE
    assert shell.run("jobs", "q", "--json").json[0]["payload"] == 1


def test_module_is_the_same_command(shell: Shell) -> None:
    assert shell.line("rota --version").out == shell.run("--version").out != ""


@pytest.mark.parametrize("missing", ["uvicorn", "jinja2"])
def test_web_names_the_extra_that_is_missing(missing: str, tmp_path: Path) -> None:
    code = f"import sys; sys.modules[{missing!r}] = None; from rota.cli import main; sys.exit(main(['web']))"
    ended = subprocess.run([sys.executable, "-c", code], cwd=tmp_path, capture_output=True, text=True, check=False)

    assert (ended.returncode, ended.stderr.count("\n")) == (exits.USAGE, 1)
    assert f"needs the package {missing}: pip install 'rota[web]'" in ended.stderr
