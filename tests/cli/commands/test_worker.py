"""`rota worker`."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import psutil
import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Result, Shell, Terminal, is_alive
from support.machine import LINUX_ONLY
from support.wait import WAIT_TIMEOUT, until

TASKS = """
import time
import rota

app = rota.App({arguments})
app.queue("q", concurrency=2)

@app.handler("q")
def handle(job):
    with open("started", "a") as file:
        print(job.payload, file=file)
    while {seconds} and app.health().state != "stopping":
        time.sleep(0.01)
    time.sleep({seconds})

class Nested:
    inner = app
"""


def write_tasks(shell: Shell, arguments: str = "", seconds: float = 0) -> None:
    """Write the app. With `seconds`, its jobs run until that long after the shutdown begins."""
    (shell.directory / "myapp").mkdir(exist_ok=True)
    (shell.directory / "myapp" / "tasks.py").write_text(TASKS.format(arguments=arguments, seconds=seconds))


def run_until_stopped(shell: Shell, *args: str, signals: int = 1) -> Result:
    shell.enqueue(1, 2, 3)
    process = shell.start("worker", *args)
    started = shell.directory / "started"
    until(lambda: started.exists() and len(started.read_text().split()) >= 2)
    process.send_signal(signal.SIGINT)
    if signals == 2:
        until(lambda: process.stderr is not None and "worker_stopping" in process.stderr.readline())
        time.sleep(0.1)  # Workers merge simultaneous signals.
        process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=WAIT_TIMEOUT)
    assert "Traceback" not in err
    return Result(process.returncode, out, err)


SHOP = """
import threading
import rota

app = rota.App()
app.queue("other")

@app.task(name="greet", queue="q")
def greet(leak_thread: bool = False):
    print("hello", flush=True)
    if leak_thread:
        threading.Thread(target=threading.Event().wait, daemon=False).start()

app.schedule("@yearly", greet.item(), name="new-year")
"""
GREET = rota.JobSpec({}, name="greet")


@pytest.fixture
def shop(shell: Shell) -> Path:
    path = shell.directory / "shop.py"
    path.write_text(SHOP)
    return path


def test_logs_its_configuration_and_each_job(shell: Shell, shop: Path) -> None:
    shell.enqueue(GREET, GREET)

    result = shell.run("worker", "shop", "--burst", "--concurrency", "3")

    assert result.code == ExitCode.OK
    assert "queue=q concurrency=3 tasks=[greet]" in result.err
    assert "schedule=new-year" in result.err
    assert len(re.findall("job_succeeded .* duration=", result.err)) == 2


@pytest.mark.long
def test_queue_and_quiet(shell: Shell, shop: Path) -> None:
    shell.enqueue(GREET)
    shell.env["ROTA_URL"] = shell.url
    args = "--app", "shop", "worker", "--burst", "--quiet", "--queue", "other"

    assert shell.run(*args) == (ExitCode.OK, "", "")
    assert shell.run(*args, "--queue", "q") == (ExitCode.OK, "hello\n", "")


@pytest.mark.long
@pytest.mark.parametrize("limit", ["--max-jobs=1", "--max-memory=1MB"])
def test_recycling_consumes_no_attempts(shell: Shell, shop: Path, limit: str) -> None:
    shell.enqueue(GREET, GREET, GREET)

    assert shell.run("worker", "shop", "--concurrency", "1", limit).code == ExitCode.OK
    assert shell.job_states() == [("pending", 0)] * 2


@pytest.mark.long
def test_leaked_thread_does_not_prevent_exit(shell: Shell, shop: Path) -> None:
    shell.enqueue(rota.JobSpec({"leak_thread": True}, name="greet"))

    assert shell.run("worker", "shop", "--burst").code == ExitCode.OK


@pytest.mark.long
def test_reload_runs_new_code_and_survives_errors(shell: Shell, shop: Path, terminal: Callable[..., Terminal]) -> None:
    shell.enqueue(GREET)
    shown = terminal("worker", "shop", "--reload")
    until(lambda: shown.shows(b"hello"))

    shop.write_text("def broken(")
    until(lambda: shown.shows(b"SyntaxError") and shown.shows(b"Waiting for changes"))
    shop.write_text("")
    until(lambda: shown.shows(b"has no rota.App") and shown.output.count(b"Waiting for changes") >= 2)
    shop.write_text(SHOP.replace("hello", "goodbye"))
    shell.enqueue(GREET)
    until(lambda: shown.shows(b"goodbye"))
    (child,) = psutil.Process(shown.process.pid).children()
    os.write(shown.master, b"\x03")

    assert shown.finish().code == ExitCode.OK
    assert not is_alive(child.pid)
    assert shell.job_states() == []


@pytest.mark.long
@LINUX_ONLY
@pytest.mark.parametrize("polls", ["false", "true"], ids=["inotify", "as on WSL"])
def test_reload_sees_edits_beside_unreadable_folders(
    shell: Shell, shop: Path, request: pytest.FixtureRequest, polls: str
) -> None:
    shell.env["WATCHFILES_FORCE_POLLING"] = polls
    for name in "ab":
        (shell.directory / name).mkdir()
        (shell.directory / f"{name}-data").mkdir(0o000)
        request.addfinalizer((shell.directory / f"{name}-data").rmdir)
    (shell.directory / "a" / "cycle").symlink_to(shell.directory)
    log = shell.directory / "log"
    log.touch()
    # Without these capabilities, root obeys permissions too.
    prefix = "setpriv --bounding-set=-dac_override,-dac_read_search" if os.geteuid() == 0 else ""
    shell._spawn("sh", "-c", f"exec {prefix} rota worker shop --reload 2> log")
    until(lambda: "worker_started" in log.read_text())

    for name in "a/one.py", "b/two.py", "new/three.py":
        (shell.directory / name).parent.mkdir(exist_ok=True)
        (shell.directory / name).touch()
        until(lambda name=name: "worker_started" in log.read_text().partition(f"{name} changed")[2])

    assert log.read_text().count("reloading") == 3


@pytest.mark.long
@LINUX_ONLY
def test_full_log_disk_does_not_stop_the_worker(shell: Shell) -> None:
    write_tasks(shell)
    shell.enqueue(1)

    result = shell.line(
        "rota worker myapp.tasks 2> /dev/full & "
        "while [ ! -e started ] && kill -0 $!; do sleep 0.1; done; kill $! && wait $!"
    )

    assert (result.code, result.err) == (ExitCode.OK, "")


def test_graceful_shutdown(shell: Shell) -> None:
    write_tasks(shell, seconds=0.3)

    result = run_until_stopped(shell, "myapp.tasks:Nested.inner", "--worker", "me")

    assert result.code == ExitCode.OK
    assert result.out == ""
    assert result.err.startswith(f"Rota {rota.__version__} worker on {shell.url}\n")
    assert "worker_started worker_id=me" in result.err
    assert shell.job_states() == [("pending", 0)]


@pytest.mark.long
def test_jobs_are_released_after_the_grace_period(shell: Shell) -> None:
    write_tasks(shell, repr(shell.url), seconds=60)

    assert run_until_stopped(shell, "myapp.tasks:app", "--grace", "200ms", "--quiet").err.count("\n") <= 2
    assert shell.job_states() == [("pending", 0)] * 3


@pytest.mark.long
def test_second_signal_skips_the_grace_period(shell: Shell) -> None:
    write_tasks(shell, seconds=600)

    assert run_until_stopped(shell, "myapp.tasks:app", "--grace", "600", signals=2).code == ExitCode.INTERRUPTED
    assert shell.job_states() == [("pending", 0)] * 3


@pytest.mark.long
def test_url_overrides_the_apps_store_but_keeps_its_codec(shell: Shell) -> None:
    write_tasks(shell, arguments='"sqlite:///other.db", codec=rota.TypedCodec(set[int])')
    shell.enqueue([1])

    assert shell.run("worker", "myapp.tasks", "--burst", "--url", shell.url).code == ExitCode.OK
    assert (shell.directory / "started").read_text() == "{1}\n"
    assert not (shell.directory / "other.db").exists()


@pytest.mark.long
def test_url_without_the_apps_prefix_is_refused(shell: Shell, valkey_url: str) -> None:
    url = valkey_url.partition("?")[0]
    write_tasks(shell, arguments=f"{url!r}, prefix='staging'")

    refused = shell.run("worker", "myapp.tasks", "--burst", "--url", url)
    assert refused.code != ExitCode.OK
    assert "add prefix=staging to that URL" in refused.err
    assert "Traceback" not in refused.err
    assert "carry over" not in shell.run("worker", "myapp.tasks", "--burst", "--url", f"{url}?prefix=staging").err


@pytest.mark.long
def test_environment_does_not_override_the_apps_store(shell: Shell) -> None:
    write_tasks(shell, arguments='"sqlite:///rota.db"')
    shell.enqueue(1)
    shell.env["ROTA_URL"] = "sqlite:///environment.db"
    process = shell.start("worker", "myapp.tasks:app")
    until((shell.directory / "started").exists)
    process.terminate()
    _, err = process.communicate(timeout=WAIT_TIMEOUT)

    assert err.count("environment.db") == 1
    assert "ignoring ROTA_URL" in err
    assert not (shell.directory / "environment.db").exists()


@pytest.mark.long
@pytest.mark.parametrize(
    ("url", "named", "warns"),
    [
        ("sqlite:///{place}/rota.db", "sqlite:///rota.db?busy_timeout=9", False),
        ("postgresql://ada:hunter2@[::1]:1/db", "postgresql://ada:hunter3@[::1]:1/db?sslmode=disable", False),
        ("postgresql://ada:hunter2@[::1]:1/db", "postgresql://ada:hunter3@[::1]:1/other", True),
    ],
)
def test_conflicting_stores_are_reported_without_passwords(shell: Shell, url: str, named: str, warns: bool) -> None:
    write_tasks(shell, arguments=repr(named))
    shell.env["ROTA_URL"] = url.format(place=shell.directory)
    process = shell.start("worker", "myapp.tasks")
    assert process.stderr is not None
    line = process.stderr.readline()
    process.kill()
    process.communicate()

    assert line.startswith("Warning: ignoring ROTA_URL") == warns
    assert "hunter" not in line


@pytest.mark.long
@pytest.mark.parametrize(("url", "hint"), [("memory://", "in memory"), ("sqlite:///new.db", "the same file")])
def test_banner_explains_why_no_jobs_may_arrive(shell: Shell, url: str, hint: str) -> None:
    write_tasks(shell, arguments=repr(url))

    assert hint in shell.run("worker", "myapp.tasks", "--burst").err


@pytest.mark.parametrize(
    ("source", "exported"),
    [
        ('os.environ["ROTA_URL"] = "sqlite:///jobs.db"; app = rota.App()', None),
        ('os.environ["ROTA_URL"] = "sqlite:///jobs.db"; app = rota.App(); os.chdir("..")', "sqlite:///other.db"),
        ('app = rota.App("sqlite:///jobs.db")', ""),
        ('app = rota.App("sqlite:///jobs.db"); os.symlink("jobs.db", "link.db")', "sqlite:///link.db"),
    ],
    ids=["dotenv", "dotenv and chdir", "empty", "another spelling"],
)
def test_variable_that_agrees_with_the_app_causes_no_warning(
    shell: Shell, run_here: Callable[..., Result], source: str, exported: str | None
) -> None:
    (shell.directory / "shop.py").write_text(f"import os, rota\n{source}\napp.handler('q')(lambda job: None)")
    shell.env |= {} if exported is None else {"ROTA_URL": exported}

    result = run_here("worker", "shop", "--burst")

    assert result.code == ExitCode.OK
    assert f"worker on sqlite:///{shell.directory / 'jobs.db'}\n" in result.err
    assert "ROTA_URL" not in result.err


@pytest.mark.parametrize(
    ("args", "message"),
    [
        ("", "missing the app's module"),
        ("myapp", "has no rota.App"),
        ("./myapp/tasks.py:app", "write myapp.tasks"),
        ("../my-app/tasks.py", "shop.tasks:app"),
        ("myapp.nosuch", "no module named 'myapp.nosuch'"),
        ("myapp.tasks:nosuch", "myapp.tasks:app"),
        ("myapp.tasks:handle", "is not a rota.App"),
        ("myapp.tasks --grace soon", "'soon'"),
        ("myapp.tasks --burst --reload", "cannot be combined"),
    ],
)
def test_invalid_command_line(shell: Shell, run_here: Callable[..., Result], args: str, message: str) -> None:
    write_tasks(shell)

    result = run_here("worker", *args.split())

    assert result.code == ExitCode.USAGE
    assert message in result.err.splitlines()[-1]
    assert "Traceback" not in result.err


@pytest.mark.long
@pytest.mark.parametrize(
    ("args", "message"),
    [
        ("myapp.tasks --health 70000", "70000"),
        ("myapp.tasks --queue typo", "unknown queue 'typo'"),
        ("myapp.tasks --queue typo --reload", "unknown queue 'typo'"),
        ("myapp.tasks --max-memory lots", "'lots'"),
        ("myapp.tasks --url nonsense://x", "nonsense"),
    ],
)
def test_options_that_the_app_refuses(shell: Shell, args: str, message: str) -> None:
    write_tasks(shell)

    result = shell.run("worker", *args.split())

    assert result.code == ExitCode.USAGE
    assert message in result.err.splitlines()[-1]
    assert "Traceback" not in result.err


@pytest.mark.long
def test_module_with_several_apps(shell: Shell) -> None:
    (shell.directory / "two.py").write_text("import rota\none = rota.App()\nother = rota.App()\n")

    result = shell.run("worker", "two")
    assert result.code == ExitCode.USAGE
    assert "choose from two:one, two:other" in result.err

    result = shell.run("worker", "two:one")
    assert result.code == ExitCode.FAILED
    assert "this app has no tasks" in result.err.splitlines()[-1]


@pytest.mark.parametrize("line", ["import nosuchthing", "1 / 0", "raise SystemExit(0)"])
def test_import_error_shows_the_apps_traceback(shell: Shell, line: str) -> None:
    (shell.directory / "tasks.py").write_text(f"\n\n{line}\n")

    result = shell.run("worker", "tasks")

    assert result.code == ExitCode.FAILED
    assert f"    {line}" in result.err
    assert "rota/cli" not in result.err
    assert result.err.splitlines()[-1].startswith("Error: importing tasks failed: ")


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "body"),
    [
        ("", "raise RuntimeError('boom'); yield"),
        ("async ", "raise ValueError('boom'); yield"),
        ("", "yield; raise OSError('boom')"),
    ],
)
def test_resource_error_shows_its_traceback(shell: Shell, kind: str, body: str) -> None:
    source = f"import rota\napp = rota.App()\n@app.resource\n{kind}def search_index():\n    {body}\n"
    (shell.directory / "tasks.py").write_text(source + "@app.task\ndef work(): ...\n")
    (shell.directory / "empty.py").write_text(source)

    result, own = shell.run("worker", "tasks", "--burst"), shell.run("worker", "empty", "--burst")

    assert ExitCode.OK not in (result.code, own.code)
    assert f"line 5, in search_index\n    {body}" in result.err
    assert result.err.count("Traceback") == 1
    assert result.err.splitlines()[-1] == "Error: boom"
    assert "has no tasks" in own.err
    assert "Traceback" not in own.err


@pytest.mark.long
def test_worker_started_at_import_is_not_run_again(shell: Shell) -> None:
    write_tasks(shell, arguments='"sqlite:///rota.db"')
    with Path(shell.directory / "myapp" / "tasks.py").open("a") as file:
        file.write("\napp.run()\n")

    assert run_until_stopped(shell, "myapp.tasks:app").code == ExitCode.OK


@pytest.mark.long
def test_stop_signal_delivered_to_another_thread_is_handled(shell: Shell) -> None:
    (shell.directory / "signalled.py").write_text(
        "import signal, threading, rota\n"
        "app = rota.App()\n"
        "@app.handler('q')\n"
        "def handle(job):\n"
        "    signal.pthread_kill(threading.get_ident(), signal.SIGTERM)\n"
    )
    shell.enqueue(1)

    assert "reason=signal" in shell.run("worker", "signalled").err


def run_worker_in_test(shell: Shell, *args: str) -> Result:
    shell.env |= {name: value for name, value in os.environ.items() if name.startswith("ROTA_")}
    return shell.run("worker", "myapp.tasks", "--burst", *args)


def test_a_tests_worker_refuses_the_real_store(shell: Shell) -> None:
    write_tasks(shell)
    shell.enqueue("real")

    with rota.App().testing(f"sqlite:///{shell.directory}/test.db"):
        result = run_worker_in_test(shell)

    assert (result.code, shell.job_states()) == (ExitCode.USAGE, [("pending", 0)])
    assert re.search(r"instead of the test's store .*test\.db.*--url", result.err)


@pytest.mark.long
@pytest.mark.parametrize("choice", ["--url", "ROTA_URL", "--url of another store", "memory", "after the test"])
def test_a_tests_worker_runs_where_it_is_meant_to(shell: Shell, choice: str) -> None:
    write_tasks(shell)
    url, other_url = (f"sqlite:///{shell.directory}/{name}.db" for name in ("test", "other"))
    with rota.App().testing("memory://?codec=json" if choice == "memory" else url), ExitStack() as stack:
        if choice == "ROTA_URL":
            shell.env["ROTA_URL"] = "sqlite:///./test.db?durability=normal"
            stack.enter_context(rota.App().testing(other_url))
        args = {"--url": ["--url", url], "--url of another store": ["--url", shell.url]}.get(choice, [])
        result = None if choice == "after the test" else run_worker_in_test(shell, *args)

    assert (result or run_worker_in_test(shell)).code == 0


@pytest.mark.long
def test_a_tests_worker_refuses_another_schema_of_the_tests_database(shell: Shell, empty_postgres_url: str) -> None:
    write_tasks(shell, repr(empty_postgres_url))

    with rota.App().testing(f"{empty_postgres_url}?schema=test"):
        assert "instead of the test's store" in run_worker_in_test(shell).err
