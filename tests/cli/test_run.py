"""``rota run``: which app it runs, on which store, and how it ends."""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from rota.cli import exits
from support.wait import PATIENCE, until

from .conftest import Result, Shell

TASKS = """
import time
import rota

app = rota.App({arguments})
app.queue("q", concurrency=2)

@app.handler("q")
def handle(job):
    with open("began", "a") as file:
        print(job.payload, file=file)
    time.sleep({seconds})

class Nested:
    inner = app
"""


def write_tasks(shell: Shell, arguments: str = "", seconds: float = 0) -> None:
    (shell.place / "myapp").mkdir(exist_ok=True)
    (shell.place / "myapp" / "tasks.py").write_text(TASKS.format(arguments=arguments, seconds=seconds))


def run_until_stopped(shell: Shell, *words: str, signals: int = 1) -> Result:
    """Enqueue three jobs, run the worker, and stop it when two jobs have begun."""
    shell.enqueue(1, 2, 3)
    process = shell.start("run", *words)
    began = shell.place / "began"
    until(lambda: began.exists() and len(began.read_text().split()) >= 2)
    process.send_signal(signal.SIGINT)
    if signals == 2:
        # Two signals that come at the same time are one.
        until(lambda: process.stderr is not None and "worker_stopping" in process.stderr.readline())
        process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=PATIENCE)
    assert "Traceback" not in err
    return Result(process.returncode, out, err)


def states(shell: Shell) -> list[tuple[str, int]]:
    with shell.open() as store:
        return [(job.state, job.attempts) for job in store.queue("q").jobs()]


def test_full_disk_of_the_log_stops_no_worker(shell: Shell) -> None:
    write_tasks(shell)
    shell.enqueue(1)

    result = shell.line(
        "rota run myapp.tasks 2> /dev/full & while [ ! -e began ] && kill -0 $!; do sleep 0.1; done; kill $! && wait $!"
    )

    assert (result.code, result.err) == (exits.OK, "")


# -- Stopping ----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("name", ["", ":app", ":Nested.inner"])
def test_running_jobs_end_after_a_signal(shell: Shell, name: str) -> None:
    write_tasks(shell, seconds=1)

    result = run_until_stopped(shell, f"myapp.tasks{name}", "--worker", "me")

    assert result.code == exits.OK
    assert result.out == ""
    assert result.err.startswith("rota: working on sqlite:///rota.db\n")
    assert "worker_started worker_id=me" in result.err
    assert states(shell) == [("pending", 0)]


def test_jobs_that_take_longer_than_the_grace_are_released(shell: Shell) -> None:
    write_tasks(shell, seconds=60)

    assert run_until_stopped(shell, "myapp.tasks:app", "--grace", "200ms", "--quiet").err.count("\n") <= 2
    assert states(shell) == [("pending", 0)] * 3


def test_second_signal_releases_them_at_once(shell: Shell) -> None:
    write_tasks(shell, seconds=600)

    assert run_until_stopped(shell, "myapp.tasks:app", "--grace", "600", signals=2).code == exits.INTERRUPTED
    assert states(shell) == [("pending", 0)] * 3


# -- The store ---------------------------------------------------------------------------------------------------------


def test_url_replaces_that_of_the_worker(shell: Shell) -> None:
    write_tasks(shell, arguments='"sqlite:///other.db"')

    assert run_until_stopped(shell, "myapp.tasks:app", "--url", shell.url).code == exits.OK
    assert not (shell.place / "other.db").exists()


def test_environment_does_not_replace_it(shell: Shell) -> None:
    write_tasks(shell, arguments='"sqlite:///rota.db"')
    shell.enqueue(1)
    shell.env["ROTA_URL"] = "sqlite:///environment.db"
    process = shell.start("run", "myapp.tasks:app")
    until((shell.place / "began").exists)
    process.terminate()
    _, err = process.communicate(timeout=PATIENCE)

    assert err.count("environment.db") == 1
    assert "working on sqlite:///rota.db, which myapp.tasks:app names, and not on ROTA_URL" in err
    assert not (shell.place / "environment.db").exists()


@pytest.mark.parametrize(
    ("url", "named", "warns"),
    [
        ("sqlite:///{place}/rota.db", "sqlite:///rota.db?busy_timeout=9", False),
        ("postgresql://ada:hunter2@[::1]:1/db", "postgresql://ada:hunter3@[::1]:1/db?sslmode=disable", False),
        ("postgresql://ada:hunter2@[::1]:1/db", "postgresql://ada:hunter3@[::1]:1/other", True),
    ],
)
def test_warning_names_two_stores_without_passwords(shell: Shell, url: str, named: str, warns: bool) -> None:
    write_tasks(shell, arguments=repr(named))
    shell.env["ROTA_URL"] = url.format(place=shell.place)
    process = shell.start("run", "myapp.tasks")
    assert process.stderr is not None
    line = process.stderr.readline()
    process.kill()
    process.communicate()

    assert line.startswith("rota: warning: working on postgresql://ada:***@[::1]:1/other, which") == warns
    assert "hunter" not in line


@pytest.mark.parametrize(
    ("url", "advice"),
    [
        ("memory://", "memory://, which only this process can use"),
        ("sqlite:///new.db", "new.db is new, so no program has stored jobs there yet"),
    ],
)
def test_worker_says_why_no_jobs_come(shell: Shell, url: str, advice: str) -> None:
    write_tasks(shell, arguments=repr(url))
    process = shell.start("run", "myapp.tasks")
    assert process.stderr is not None
    line = process.stderr.readline()
    process.kill()
    process.communicate()

    assert advice in line


# -- What cannot run ---------------------------------------------------------------------------------------------------


WRONG = {
    "myapp": "myapp is not a rota.App; apps of myapp: none",
    "myapp/tasks.py": "'myapp/tasks.py' is not the name of a module: write myapp.tasks",
    "./myapp/tasks.py:app": "write myapp.tasks",
    "../my-app/tasks.py": "for example shop.tasks:app",
    "nosuch.tasks": "there is no module 'nosuch'",
    "myapp.nosuch": "there is no module 'myapp.nosuch'",
    "myapp.tasks:nosuch": "apps of myapp.tasks: app",
    "myapp.tasks:handle": "myapp.tasks:handle is not a rota.App",
    "myapp.tasks:app --grace soon": "'soon' is not a duration",
    "myapp.tasks:app --health 70000": "health must be a port from 0 to 65535",
    "myapp.tasks:app --url nonsense://x": "'nonsense://x' is not the URL of an engine",
}


def test_wrong_arguments_are_named(shell: Shell) -> None:
    write_tasks(shell)
    # Starting Python takes longer than everything else.
    program = f"""
import sys
from rota.cli import main
for words in {list(WRONG)}:
    try:
        code = main(["run", *words.split()])
    except SystemExit as end:
        code = end.code
    print("exit code", code, file=sys.stderr)
"""
    done = subprocess.run(
        [sys.executable, "-c", program], cwd=shell.place, env=shell.env, capture_output=True, text=True, check=True
    )

    said = done.stderr.split(f"exit code {exits.USAGE}\n")
    assert len(said) == len(WRONG) + 1, done.stderr
    assert [message for text, message in zip(said, WRONG.values(), strict=False) if message not in text] == []
    assert "Traceback" not in done.stderr


def test_one_of_several_apps_has_to_be_named(shell: Shell) -> None:
    (shell.place / "two.py").write_text("import rota\none = rota.App()\nother = rota.App()\n")

    result = shell.run("run", "two")
    assert result.code == exits.USAGE
    assert "name one of two:one, two:other" in result.err

    result = shell.run("run", "two:one")
    assert result.code == exits.FAILED
    assert "this app has no tasks" in result.err.splitlines()[-1]


@pytest.mark.parametrize("line", ["import nosuchthing", "1 / 0", "raise SystemExit(0)"])
def test_module_that_fails_shows_its_own_traceback(shell: Shell, line: str) -> None:
    (shell.place / "tasks.py").write_text(f"\n\n{line}\n")

    result = shell.run("run", "tasks")

    assert result.code == exits.FAILED
    assert f"    {line}" in result.err
    assert "rota/cli" not in result.err
    assert result.err.splitlines()[-1].startswith("rota: importing tasks failed: ")


def test_module_that_runs_its_worker_when_imported_does_not_run_it_twice(shell: Shell) -> None:
    write_tasks(shell, arguments='"sqlite:///rota.db"')
    with Path(shell.place / "myapp" / "tasks.py").open("a") as file:
        file.write("\napp.run()\n")

    assert run_until_stopped(shell, "myapp.tasks:app").code == exits.OK


def test_log_of_the_application_stays_as_it_is(shell: Shell) -> None:
    write_tasks(shell)
    path = shell.place / "myapp" / "tasks.py"
    path.write_text(f"import logging\nlogging.basicConfig(filename='log', level='INFO')\n{path.read_text()}")

    result = run_until_stopped(shell, "myapp.tasks:app")

    assert result.err == "rota: working on sqlite:///rota.db\n"
    assert "worker_started" in (shell.place / "log").read_text()


def test_first_process_of_a_container_can_be_stopped_while_it_imports_the_app(shell: Shell) -> None:
    """For process 1, the system ignores signals without a handler."""
    (shell.place / "slow.py").write_text(f"import time; open('began', 'w').close(); time.sleep({PATIENCE})")
    program = "import os; os.getpid = lambda: 1; from rota.cli import main; main()"
    with subprocess.Popen([sys.executable, "-c", program, "run", "slow"], cwd=shell.place, env=shell.env) as process:
        until((shell.place / "began").exists)
        process.terminate()
        assert process.wait(PATIENCE) == 128 + signal.SIGTERM
