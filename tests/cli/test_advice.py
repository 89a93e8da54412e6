"""Suggested commands work exactly as printed, and touch neither other jobs nor another store."""

import io
import os
import re
import shlex
import shutil
import sys
from collections.abc import Iterator
from contextlib import closing, redirect_stderr, redirect_stdout
from pathlib import Path
from typing import Any

import psycopg
import pytest

import rota
from rota.cli import main
from rota.cli.errors import ExitCode
from rota.testing import ManualClock
from rota.worker.maintenance import reporter
from support.dashboard import report
from support.faults import Faults
from support.postgres import Server as PostgresServer
from support.valkey import Server as ValkeyServer
from support.wait import until
from support.workers import WorkerThread, logged

URL = "sqlite:///my shop.db?durability=normal"
APPROVED = rota.Signal("approved", bool)


class Screen(io.StringIO):
    def isatty(self) -> bool:
        return True


def run(line: str, expected: int | None = ExitCode.OK) -> str:
    """Run a command line as if on a terminal, and return all that it printed."""
    with redirect_stdout(screen := Screen()), redirect_stderr(screen):
        code = main(shlex.split(line.replace("$ROTA_URL", os.environ.get("ROTA_URL", "")))[1:])
    assert expected in (None, code), screen.getvalue()
    return screen.getvalue()


def suggestions(text: str) -> list[str]:
    return re.findall(r"(?:`|: +)(rota [^`\n]*)", text)


@pytest.fixture(autouse=True)
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TERM", "dumb")
    monkeypatch.delenv("ROTA_URL", raising=False)
    monkeypatch.delenv("ROTA_APP", raising=False)
    monkeypatch.setattr(sys, "stdin", Screen("y\n" * 100))
    Path("advised.py").write_text(f"import rota\napp = rota.App({URL!r})\n@app.task(name='ping')\ndef ping(): ...")
    yield
    sys.modules.pop("advised", None)


@pytest.fixture(scope="module")
def incident(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[str, int]]:
    """A store in which every command has something to suggest. No filter below selects the group "spared"."""
    path, clock = tmp_path_factory.mktemp("incident") / "store.db", ManualClock(1_700_000_000)
    with rota.open(f"sqlite:///{path}?durability=normal", clock=clock) as store:
        mail, orders = store.queue("mail"), store.queue("-orders", on_dead="pause")
        for group, host in ("spared", "old"), ("a b", "new"):
            error = f'Traceback (most recent call last):\n  File "a.py", line 1, in f\nOSError: {host}'
            ids = {"dead": mail.enqueue(1, group=group, name=host, max_attempts=1)}
            ids["retrying"] = mail.enqueue(2, group=group, name=host)
            dying, retrying = mail.claim_batch(n=2)
            dying.fail(error) if host == "new" else dying.retry(error=error)
            retrying.retry(error=error, delay=3e9)
            clock.advance(86_400)
        assert len(mail.failures()) == 1
        ids["batch"] = orders.start_batch([rota.JobSpec(1, group=group) for group in "ab"], rota.JobSpec(0)).id
        for job in orders.claim_batch(n=2):
            job.fail()
        store.queue("paused").enqueue(1)
        store.queue("paused").pause()
        report(store, "paused")
        app = rota.App(store)

        @app.task
        def wait(for_signal: bool) -> None:
            job = rota.current_job()
            job.receive(APPROVED, timeout=3e9) if for_signal else job.sleep("nap", 3e9)

        @app.task
        def remind() -> None:
            rota.current_job().sleep("nap", 3e9, until=APPROVED)

        ids |= {"sleeping": wait.enqueue(False).id, "receiving": wait.enqueue(True).id}
        ids["reminding"] = remind.enqueue().id
        app.drain()
    return path, ids


def contents(url: str, group: str | None = None) -> list[Any]:
    with rota.open(url) as store:
        jobs = [store.queue(name).jobs(group=group) for name in ("mail", "-orders", "default")]
        return jobs if group else [jobs, store.audit_log()]


SCENARIOS = [
    "failures mail --group 'a b'",
    "failures mail --name new",
    "failures mail --error new",
    "failures mail --reason failed --since 2023-11-15T12:00Z --until 1h",
    "failures mail --since 2023-11-15T12:00Z",
    "dead mail --group 'a b'",
    "stats",
    "groups -- -orders",
    "show {dead}",
    "explain {retrying}",
    "explain {sleeping}",
    "explain {receiving}",
    "explain paused",
    "explain --group a -- -orders",
    "explain mail --group nobody",
    "explain -- -orders",
    "redrive --all --dry-run -- -orders",
    "run-now {dead}",
    "signal {sleeping} unknown",
    "signal {reminding} approved",
    "batches show {batch}",
    "batches show 999",
    "schedules run unknown",
    "configure mail --limits api",
]


@pytest.mark.parametrize(
    ("scenario", "selector"),
    [
        *((line, "--url") for line in SCENARIOS),
        *(("show {dead}", selector) for selector in ("--app", "ROTA_URL", "ROTA_APP")),
    ],
)
def test_suggestions_keep_their_scope(incident: tuple[Path, dict[str, int]], scenario: str, selector: str) -> None:
    path, ids = incident
    shutil.copy(path, "rota.db")
    shutil.copy(path, "my shop.db")
    untouched, spared = contents("sqlite:///rota.db"), contents(URL, "spared")
    value = URL if "url" in selector.lower() else "advised"
    with pytest.MonkeyPatch.context() as patch:
        option = shlex.join([selector, value]) if selector.startswith("--") else ""
        if not option:
            patch.setenv(selector, value)
        commands = suggestions(run(f"rota {option} {scenario.format_map(ids)}", expected=None))

    assert commands
    for command in commands:
        assert ("/my shop.db" if value == URL else "--app advised") in command
        shutil.copy(path, "my shop.db")
        run(command.replace(" JSON", " true"))
        assert contents(URL, "spared") == spared, command
        if command.split()[1] in ("purge", "redrive", "run-now", "resume", "signal", "limit"):
            assert contents(URL) != untouched, command
    assert contents("sqlite:///rota.db") == untouched


def test_password_comes_from_the_variable(empty_postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    url = empty_postgres_url.replace("@", ":hunter2@")
    for line in "rota stats", "rota schedules run unknown":
        text = run(f"{line} --url {url}", expected=None)
        (command,) = suggestions(text)
        assert "set ROTA_URL to postgresql://" in text
        assert "hunter2" not in text
        run(command, ExitCode.USAGE)
        monkeypatch.setenv("ROTA_URL", url)
        assert run(command).startswith(("Created the store", "No schedules"))
        monkeypatch.delenv("ROTA_URL")
    assert not Path("rota.db").exists()


@pytest.mark.parametrize(("server", "option"), [("postgres_url", "schema"), ("valkey_url", "prefix")])
def test_logged_command_refuses_the_variable_of_another_store(
    server: str, option: str, request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = request.getfixturevalue(server).partition("?")[0]
    url = url.replace("@", ":hunter2@") if "@" in url else url.replace("//", "//default:hunter2@")
    with rota.open(url) as store:
        queue = store.queue()
        command = str(store.session.command("cancel", queue.enqueue(1)))
        assert "hunter2" not in command

        for other in "", URL, f"{url}?{option}=other", f"{url}1":
            monkeypatch.setenv("ROTA_URL", other)
            assert "ROTA_URL" in run(command, ExitCode.USAGE)
        assert queue.stats().pending == 1
        monkeypatch.setenv("ROTA_URL", f"{url}?pool_size=2")
        run(command)

        assert queue.stats().pending == 0
        assert "--expect-store" not in str(store.audit_log())


def test_suggested_migration_creates_no_other_store(postgres_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(rota.SchemaMismatch, match="set ROTA_URL") as caught:
        rota.open(postgres_url, schema="missing", password="hunter2")
    monkeypatch.setenv("ROTA_URL", URL)

    run(suggestions(str(caught.value))[0], ExitCode.USAGE)

    assert not Path("my shop.db").exists()


@pytest.mark.parametrize(("variable", "value"), [("ROTA_APP", "advised"), ("ROTA_URL", URL)])
def test_default_store_is_found_from_another_shell(
    new_sqlite_store: Path, variable: str, value: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    shutil.copy(new_sqlite_store, "rota.db")
    with rota.open() as store:
        job_id = store.queue().enqueue("in the default store")
        store.queue().claim_one().fail()
        commands = [str(store.session.command("show", job_id)), suggestions(run("rota dead default"))[0]]
    monkeypatch.setenv(variable, value)
    os.mkdir("elsewhere")
    os.chdir("elsewhere")

    for command in commands:
        assert "in the default store" in run(command)


def test_app_that_reads_the_environment_keeps_its_store(
    incident: tuple[Path, dict[str, int]], monkeypatch: pytest.MonkeyPatch
) -> None:
    path, ids = incident
    shutil.copy(path, "rota.db")
    shutil.copy(path, "my shop.db")
    untouched = contents(URL)
    Path("advised.py").write_text("import rota\napp = rota.App(max_payload_bytes=1000)")
    monkeypatch.setenv("ROTA_URL", URL)
    (command,) = suggestions(run(f"rota explain {ids['dead']} --app advised"))

    monkeypatch.delenv("ROTA_URL")
    assert "same directory and environment variables" in run(command, ExitCode.USAGE)
    monkeypatch.setenv("ROTA_URL", URL)
    run(command)

    assert contents("sqlite:///rota.db") == untouched != contents(URL)


@pytest.mark.parametrize("command", ["purge", "redrive", "run-now"])
def test_unset_variable_does_not_widen_a_filter(incident: tuple[Path, dict[str, int]], command: str) -> None:
    shutil.copy(incident[0], "my shop.db")
    untouched, spared = contents(URL), contents(URL, "spared")
    line = f"rota {command} mail --name new --app advised"

    for option in "--error", "--cause":
        assert "check that the variable is set" in run(f"{line} {option} ''", ExitCode.USAGE)
    assert contents(URL) == untouched
    run(f"{line} --error new")

    assert contents(URL) != untouched
    assert contents(URL, "spared") == spared


def test_limit_needs_a_name(app: rota.App) -> None:
    name = run("rota limit --rate 1/s --app advised", ExitCode.USAGE).partition("such as ")[2].split()[0]
    run(f"rota limit {name} --rate 1/s --app advised")

    assert [limit.name for limit in app.store.limits()] == ["openai"]


# Servers


def test_owner_runs_the_sql_of_a_refused_migration(postgres_server: PostgresServer, empty_postgres_url: str) -> None:
    postgres_server.execute("CREATE ROLE advised LOGIN")
    url = f"{empty_postgres_url}?schema=shop"
    try:
        text = run(f"rota migrate --url {url.replace('postgres@', 'advised@')}", ExitCode.UNAVAILABLE)
        sql = run(suggestions(text)[0])
    finally:
        postgres_server.execute("DROP ROLE advised")
    with psycopg.connect(empty_postgres_url, autocommit=True) as owner:
        owner.execute(sql)

    with rota.open(url) as store:
        assert store.queue().enqueue(1)


def test_doctor_lists_the_transaction_that_holds_a_lock(postgres_url: str) -> None:
    with rota.open(postgres_url) as store, psycopg.connect(postgres_url) as holder:
        queue = store.queue()
        job_id = queue.enqueue(1)
        queue.claim_one().ack(tx=holder)
        with pytest.raises(rota.EngineBusy) as caught:
            queue.cancel(job_id)

        assert f"transaction {holder.info.backend_pid} (open for" in run(suggestions(str(caught.value))[0])


@pytest.mark.parametrize("advice", ["an administrator's URL", "raise maxmemory", "functions=false"])
def test_fallback_to_scripts_names_the_remedy_for_its_cause(advice: str, caplog: pytest.LogCaptureFixture) -> None:
    def start_process(url: str) -> str:
        caplog.clear()
        with rota.open(url) as store:
            assert store.queue().stats().pending == 0
        return caplog.text

    settings = ("--rename-command", "FUNCTION", "HIDDEN") if advice == "functions=false" else ()
    with closing(ValkeyServer(durable=True, settings=settings)) as server:
        url = server.url().partition("?")[0]
        if advice == "an administrator's URL":
            server.execute("ACL", "SETUSER", "shop", "on", ">secret", "~*", "&*", "+@all", "-function")
            url = url.replace("//", "//shop:secret@")
            assert advice in start_process(url)
            run(f"rota migrate --url {server.url()}")
        elif advice == "raise maxmemory":
            server.execute("CONFIG", "SET", "maxmemory", 1)
            assert advice in start_process(url)
            server.execute("CONFIG", "SET", "maxmemory", "100mb")
        else:
            assert advice in start_process(url)
            url += "?functions=false"

        assert "Falling back" not in start_process(url)


@pytest.mark.long
def test_missing_schema_can_be_created_from_the_url(empty_postgres_url: str) -> None:
    with pytest.raises(rota.SchemaMismatch, match="add migrate=true to the query string"):
        rota.open(empty_postgres_url)
    rota.open(f"{empty_postgres_url}?migrate=true").close()


# Naming the store


@pytest.mark.parametrize("line", ["rota migrate", "rota limit api --rate 1/s", "rota configure q --rate 1/s --create"])
def test_only_a_named_store_is_created(line: str) -> None:
    option = run(line, ExitCode.UNAVAILABLE).rpartition("pass ")[2]
    assert not Path("rota.db").exists()

    assert "Created the store sqlite:///rota.db" in run(f"{line} {option}")
    assert "Created" not in run(line)


def test_rota_app_stands_in_for_the_option(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rota.cli.commands.worker.configure_logging", lambda **options: None)
    monkeypatch.setenv("ROTA_APP", "advised")
    assert "Created the store sqlite:///my shop.db" in run("rota migrate")
    assert "other.db" in run("rota migrate --url sqlite:///other.db")

    for worker in "rota worker --burst", "rota worker advised --burst":
        run("rota enqueue default {} --name ping --app advised")
        run(worker)
        assert run("rota jobs --app advised") == "No jobs.\n"
        monkeypatch.setenv("ROTA_APP", "not_this_one")


# Commands in errors and logs


@pytest.fixture
def app(new_sqlite_store: Path) -> Iterator[rota.App]:
    shutil.copy(new_sqlite_store, "my shop.db")
    with closing(rota.App(URL)) as app:

        @app.task(name="send", queue="mail")
        def send(to: str) -> None:
            raise rota.Fail("bounced")

        yield app


def test_logged_commands_work_from_another_directory(app: rota.App, caplog: pytest.LogCaptureFixture) -> None:
    app.queue("mail", on_dead="pause")
    queue = app.store.queue("mail")
    queue.enqueue({"recipient": "ada"}, name="send")
    queue.enqueue({"to": "ada"}, name="send", group="a")
    app.drain(raises=False)
    os.mkdir("elsewhere")
    os.chdir("elsewhere")

    assert "the payload does not match send(to): to: Field required" in run(logged(caplog, "unreadable_job")[0].see)
    assert "bounced" in run(logged(caplog, "job_dead")[0].see)
    run(logged(caplog, "group_paused")[0].see)
    assert [job.group for job in queue.claim_batch(n=2) if job.group] == ["a"]


def test_logged_command_is_not_escaped(
    valkey_url: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ROTA_URL", valkey_url.replace("//", "//default:hunter2@"))
    with closing(rota.App()) as app:
        app.queue("bulk mail", on_dead="pause")
        app.handler("bulk mail")(lambda job: 1 / 0)
        queue = app.store.queue("bulk mail")
        queue.enqueue(1, group="a", max_attempts=1)
        app.drain(raises=False)

        run(logged(caplog, "group_paused")[0].getMessage().partition(" see=")[2])

        assert queue.claim_one()


def test_command_keeps_the_options_that_identify_a_store(valkey_url: str) -> None:
    server, _, database = valkey_url.partition("?")[0].rpartition("/")
    with rota.open(f"{server}?db={database}", prefix="shop") as store:
        job_id = store.queue().enqueue(1)
        store.queue().claim_one().fail("bounced")
        with pytest.raises(rota.JobDead) as caught:
            store.queue().result(job_id)

    assert "bounced" in run(suggestions(str(caught.value))[0])


@pytest.mark.parametrize("content", ["job", "schedule"])
def test_test_store_that_is_in_use_is_the_one_to_purge(app: rota.App, content: str) -> None:
    if content == "job":
        app.store.queue("mail").enqueue(1)
    else:
        app.store.schedules.put("nightly", "0 3 * * *", rota.JobSpec(1))
    with pytest.raises(ValueError, match="needs an empty store") as caught, rota.App().testing(URL):
        pass

    run(suggestions(str(caught.value))[0])

    with rota.App().testing(URL):
        pass


def test_job_from_the_core_queue_leads_to_a_handler(app: rota.App, caplog: pytest.LogCaptureFixture) -> None:
    queue, payloads = app.store.queue("raw"), []
    job_id = queue.enqueue("hello")
    with pytest.raises(RuntimeError, match=r"@app\.handler"):
        rota.App(app.store).run(burst=True)
    with pytest.raises(ValueError, match=r"@app\.handler\('raw'\)"):
        app.run(queues=["raw"], burst=True)
    app.queue("raw")
    app.drain(raises=False)
    assert "@app.handler('raw')" in logged(caplog, "unknown_task")[0].hint

    app.handler("raw")(lambda job: payloads.append(job.payload))
    queue.run_now(job_id)
    app.drain()

    assert payloads == ["hello"]


def test_worker_logs_limits_that_differ_from_its_code(
    app: rota.App, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: K17."""
    monkeypatch.setattr(reporter, "INTERVAL", 0.01)
    store, queue = app.store, app.store.queue("mail")
    store.set_limit("api", max_running=5)
    store.configure("mail", rate="1/m", limits=["api"])
    app.queue("mail", ordered=True, max_running=2, rate_per_group=rota.Rate(60, per=60, burst=9))
    calls = Faults(store).calls

    def differences() -> list[tuple[str, Any]]:
        reads = calls["options"]
        until(lambda: calls["options"] >= reads + 6)
        return [(record.option, record.stored) for record in logged(caplog, "queue_option_differs")]

    worker = WorkerThread(app, queues=["mail"])
    try:
        until(lambda: queue.options()["max_running"] == 2)
        assert differences() == [("rate", "1/m"), ("limits", "api")]
        declared = queue.options() | {"rate": None, "limits": []}
        store.configure("mail", max_running=7, rate_per_group=None)
        until(lambda: len(differences()) >= 4)
        assert differences()[2:] == [("max_running", 7), ("rate_per_group", "default")]
        assert queue.options()["max_running"] == 7

        for record in logged(caplog, "queue_option_differs"):
            run(record.reset)
        assert queue.options() == declared
        assert len(differences()) == 4
        store.configure("mail", rate="1/m")
        assert differences()[4:] == [("rate", "1/m")]
    finally:
        worker.stop(now=True)
