"""The `--long` option and the store fixtures: one server per pytest process, one database per test."""

from __future__ import annotations

import compileall
import fcntl
import gc
import itertools
import os
import shutil
import signal
import sys
import tempfile
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from conformance import summary
from support import conda_forge, deprecations, machine
from support.journal import Journal

if TYPE_CHECKING:
    from xdist.workermanage import WorkerController

    from support.databases import Databases
    from support.postgres import Server
    from support.valkey import Server as ValkeyServer

# These need a browser or a machine to themselves, so they only run when named, as in `pytest tests/browser`.
collect_ignore = ["browser", "faults"]

# Hundreds of tests start a Python subprocess. Without cached bytecode, each would recompile Rota.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# Shells start background jobs with SIGINT ignored, and the subprocesses that tests interrupt would inherit that.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)

_SELECTION_HINT = pytest.StashKey[str]()
_SECOND_SEED = "1"


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--long", action="store_true", help="run only the tests marked long")


def pytest_configure(config: pytest.Config) -> None:
    """Compile Rota and find the servers once, instead of in every xdist worker."""

    def announce(message: str) -> None:
        with config.pluginmanager.getplugin("capturemanager").global_and_fixture_disabled():
            print(message, file=sys.stderr, flush=True)

    conda_forge.announce = announce
    if hasattr(config, "workerinput"):
        conda_forge.failures |= config.workerinput["failed_downloads"]
        return
    Journal.register(config)
    deprecations.hide_in_subprocesses(config)
    compileall.compile_dir(Path(__file__).parents[1] / "src", quiet=2)
    if config.args_source is pytest.Config.ArgsSource.ARGS or config.getoption("keyword"):
        return  # A selection of tests may need no server.
    from support import postgres, valkey

    for find_server in (postgres.find_binaries, valkey.find_program):
        try:
            find_server()
        except machine.MissingServer as error:
            if not machine.is_skipping_allowed():
                raise pytest.UsageError(str(error)) from None


def pytest_configure_node(node: WorkerController) -> None:
    node.workerinput["failed_downloads"] = conda_forge.failures


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo[None]) -> Generator[None, Any, Any]:
    """Turn every skip into a failure in CI. Elsewhere, only a missing server excuses a conformance test."""
    report = yield
    if report.skipped:
        is_excused = call.excinfo.errisinstance(machine.MissingServer) or not summary.is_marked(item)
        if not (is_excused and machine.is_skipping_allowed()):
            report.outcome, report.longrepr = "failed", f"this test must not be skipped: {call.excinfo.value}"
    return report


@pytest.hookimpl(trylast=True)  # After -k and -m.
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select either the long tests or all the others, so that the two runs never overlap."""
    selected, deselected = [], []
    for item in items:
        long = item.get_closest_marker("long") is not None
        is_selected = long == config.getoption("long") and not _repeats_a_long_case(item)
        (selected if is_selected else deselected).append(item)
    # Conformance tests are the shortest. Running them last lets all xdist workers finish together.
    selected.reverse()
    selected.sort(key=lambda item: item.path.parent.name == "conformance")
    items[:] = selected
    if deselected:
        config.hook.pytest_deselected(items=deselected)
    if deselected and not selected:
        hint = (
            "None of these tests is long: drop --long."
            if config.getoption("long")
            else "These tests are all long: add --long."
        )
        config.stash[_SELECTION_HINT] = getattr(config, "workeroutput", {})["selection_hint"] = hint


def _repeats_a_long_case(item: pytest.Item) -> bool:
    """Return whether a test has the second `seed` and another long parameter, which the first seed already covers."""
    callspec = getattr(item, "callspec", None)
    if callspec is None or callspec.params.get("seed") != _SECOND_SEED:
        return False
    return sum(mark.name == "long" for mark in callspec.marks) > 1


def pytest_testnodedown(node: WorkerController) -> None:
    """Fetch the hint from an xdist worker, since the controller collects no tests."""
    node.config.stash[_SELECTION_HINT] = getattr(node, "workeroutput", {}).get("selection_hint", "")


def pytest_collection() -> None:
    """Pause the garbage collector, which only slows down test collection."""
    gc.disable()


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, Any, Any]:
    """Let one xdist worker at a time collect a module, so that the others find its rewritten bytecode in the cache."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as module:
        fcntl.flock(module, fcntl.LOCK_EX)
        return (yield)


def pytest_collection_finish(session: pytest.Session) -> None:
    """Resume garbage collection, exempting the collected tests."""
    gc.freeze()
    gc.enable()


@pytest.fixture(params=["0", pytest.param(_SECOND_SEED, marks=pytest.mark.long)])
def seed(request: pytest.FixtureRequest) -> str:
    """A random seed for race tests: one by default, and another with `--long` unless a second parameter is long."""
    return str(request.param)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Summarize the conformance suite and whatever did not run. xdist's controller loads no other conftest."""
    stats = terminalreporter.stats
    reports = [report for outcome in ("passed", "failed", "error") for report in stats.get(outcome, ())]
    # Errors also include collection failures.
    counts = summary.count(report for report in reports if isinstance(report, pytest.TestReport))
    if counts:
        terminalreporter.section("conformance suite")
        for line in summary.table(counts):
            terminalreporter.write_line(line)
    if skipped := stats.get("skipped"):
        terminalreporter.section("skipped tests", yellow=True)
        for line in machine.describe_skips(skipped):
            terminalreporter.write_line(line)
    if hint := terminalreporter.config.stash.get(_SELECTION_HINT, ""):
        terminalreporter.write_line(hint, yellow=True)


_store_numbers = itertools.count()
_folder_numbers = itertools.count()
_KEPT_FOLDERS = 100


_LONG_ENGINES = [pytest.param(name, marks=pytest.mark.long) for name in ("memory", "postgresql", "valkey")]


@pytest.fixture(params=["sqlite", *_LONG_ENGINES])
def engine(request: pytest.FixtureRequest) -> str:
    """The engine name. The conformance suite covers every engine, so other tests use only SQLite unless `--long`."""
    return str(request.param)


@pytest.fixture(scope="session")
def ram_folder() -> Iterator[Path | None]:
    """A temporary directory in memory, if the machine has room for one and lets programs run from it."""
    if (disk := machine.ram_disk()) is None or os.statvfs(disk).f_flag & os.ST_NOEXEC:
        yield None
        return
    with tempfile.TemporaryDirectory(prefix="rota-tests-", dir=disk, ignore_cleanup_errors=True) as folder:
        yield Path(folder)


@pytest.fixture
def tmp_path(request: pytest.FixtureRequest, ram_folder: Path | None) -> Path:
    """pytest's fixture, except that short tests with a store get a directory in memory.

    Even with `durability=normal`, SQLite syncs when it closes a file, which takes much of such a test's time.
    """
    has_store = not {"url", "sqlite_file", "new_sqlite_store"}.isdisjoint(request.fixturenames)
    if ram_folder is None or not has_store or request.node.get_closest_marker("long"):
        return Path(request.getfixturevalue("tmp_path"))
    number = next(_folder_numbers)
    # Not at the end of its own test, because a thread that the test has abandoned may still use it.
    shutil.rmtree(ram_folder / f"test-{number - _KEPT_FOLDERS}", ignore_errors=True)
    (path := ram_folder / f"test-{number}").mkdir(mode=0o700)
    return path


@pytest.fixture
def sqlite_file(tmp_path: Path) -> Path:
    """The path of this test's SQLite database."""
    return tmp_path / "test.db"


@pytest.fixture(scope="session")
def new_sqlite_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An empty SQLite store to copy, since creating the schema takes longer than most tests."""
    import rota

    path = tmp_path_factory.mktemp("sqlite") / "new.db"
    rota.open(f"sqlite:///{path}").close()
    return path


@pytest.fixture
def url(engine: str, sqlite_file: Path, request: pytest.FixtureRequest) -> str:
    """The URL of an empty store that only this test uses."""
    if engine == "postgresql":
        return str(request.getfixturevalue("warm_postgres_url"))
    if engine == "valkey":
        return str(request.getfixturevalue("valkey_url"))
    if engine == "memory":
        return f"memory://test-{next(_store_numbers)}?codec=json"
    shutil.copy(request.getfixturevalue("new_sqlite_store"), sqlite_file)
    # Skip fsync: few tests depend on surviving a power failure.
    return f"sqlite:///{sqlite_file}?durability=normal"


@pytest.fixture(scope="session")
def postgres_server() -> Iterator[Server]:
    """A running PostgreSQL server."""
    from support.postgres import Server

    server = Server()
    try:
        yield server
    finally:
        server.close()


@pytest.fixture(scope="session")
def postgres_databases(postgres_server: Server) -> Iterator[Databases]:
    """A pool of migrated databases."""
    from support.databases import Databases

    databases = Databases(postgres_server)
    yield databases
    databases.close()


@pytest.fixture
def postgres_url(postgres_server: Server, postgres_databases: Databases) -> Iterator[str]:
    """The URL of an empty store that only this test uses."""
    name = postgres_databases.take()
    yield postgres_server.dsn(name)
    postgres_databases.give(name)


@pytest.fixture
def warm_postgres_url(postgres_server: Server, postgres_databases: Databases) -> Iterator[str]:
    """Like `postgres_url`, but reuses the connections of earlier tests for speed."""
    name = postgres_databases.take(warm=True)
    with postgres_databases.warm_sessions.enabled():
        yield postgres_server.dsn(name)
    postgres_databases.give(name)


@pytest.fixture
def quiet_postgres_url(postgres_server: Server, postgres_databases: Databases) -> Iterator[str]:
    """Like `postgres_url`, for tests that read statistics: no autovacuum, other sessions or earlier dead rows."""
    name = postgres_server.create_database(postgres_databases.template)
    tables = postgres_server.execute("SELECT tablename FROM pg_tables WHERE schemaname = 'rota'", name)
    changes = [f"ALTER TABLE rota.{table} SET (autovacuum_enabled = off)" for (table,) in tables]
    postgres_server.execute("; ".join(changes), name)
    yield postgres_server.dsn(name)
    postgres_server.drop_database(name)


@pytest.fixture
def empty_postgres_url(postgres_server: Server) -> Iterator[str]:
    """The URL of a new database without Rota's schema."""
    name = postgres_server.create_database()
    yield postgres_server.dsn(name)
    postgres_server.drop_database(name)


@pytest.fixture
def alter_database(postgres_server: Server) -> Iterator[Callable[[str, str], None]]:
    """A function that runs `ALTER DATABASE` on a URL's database. Settings are reset after the test."""
    altered: set[str] = set()

    def alter(url: str, change: str) -> None:
        name = url.rsplit("/", 1)[1]
        postgres_server.execute(f'ALTER DATABASE "{name}" {change}')
        altered.add(name)

    yield alter
    for name in altered:
        postgres_server.execute(f'ALTER DATABASE "{name}" RESET ALL')


@pytest.fixture(scope="session")
def valkey_server() -> Iterator[ValkeyServer]:
    """A running Valkey server."""
    from support.valkey import APPEND_ONLY, Server

    server = Server(settings=APPEND_ONLY)
    try:
        yield server
    finally:
        server.close()


@pytest.fixture
def valkey_url(valkey_server: ValkeyServer) -> Iterator[str]:
    """The URL of an empty store that only this test uses."""
    database = next(_store_numbers) % 1000
    yield valkey_server.url(database)
    valkey_server.execute("FLUSHDB", database=database)
