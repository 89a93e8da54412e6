"""The option ``--long``, and PostgreSQL: a server per run (and worker of ``pytest -n``), a database per test."""

from __future__ import annotations

import compileall
import gc
import itertools
import os
import shutil
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from support.databases import Databases
    from support.postgres import Server
    from support.valkey import Server as ValkeyServer

# They need a browser, and run only if they are named: ``pytest tests/browser``.
collect_ignore = ["browser"]

# Hundreds of tests start Python. Where it is told to keep no compiled code, each would compile all of Rota again.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

# A shell ignores SIGINT in what it starts in the background, and so would every process a test starts and interrupts.
if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
    signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--long", action="store_true", help="run the tests marked long, and only those; without it all others run"
    )


def pytest_configure(config: pytest.Config) -> None:
    """Compile Rota once. Otherwise, all processes of ``pytest -n`` would do so at the same time."""
    if not hasattr(config, "workerinput"):
        compileall.compile_dir(Path(__file__).parents[1] / "src", quiet=2)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Choose one of the two halves of the tests, so that a run of each does nothing twice."""
    chosen, others = [], []
    for item in items:
        long = item.get_closest_marker("long") is not None
        (chosen if long == config.getoption("long") else others).append(item)
    # The shortest tests are those of the conformance suite. They run last, so that all processes end at the same time.
    chosen.reverse()
    chosen.sort(key=lambda item: item.path.parent.name == "conformance")
    items[:] = chosen
    if others:
        config.hook.pytest_deselected(items=others)


def pytest_collection() -> None:
    """Collecting thousands of tests makes no garbage to speak of."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Let the garbage collector pass over them, too."""
    gc.freeze()
    gc.enable()


@pytest.fixture(params=["0", *(pytest.param(str(number), marks=pytest.mark.long) for number in range(1, 3))])
def seed(request: pytest.FixtureRequest) -> str:
    """The seed of a race: one round of it runs always, two more with other seeds only with ``--long``."""
    return str(request.param)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the table of the conformance suite. With ``pytest -n``, the reporting process loads only this conftest."""
    from conformance.summary import count, table

    ends = terminalreporter.stats
    reports = [one for end in ("passed", "failed", "error") for one in ends.get(end, ())]
    # Files that could not be imported are among the errors.
    counts = count(one for one in reports if isinstance(one, pytest.TestReport))
    if counts:
        terminalreporter.section("conformance suite")
        for line in table(counts):
            terminalreporter.write_line(line)


_names = itertools.count()


_OTHERS = [pytest.param(name, marks=pytest.mark.long) for name in ("memory", "postgresql", "valkey")]


@pytest.fixture(params=["sqlite", *_OTHERS])
def engine(request: pytest.FixtureRequest) -> str:
    """The engine's name. The conformance suite shows that all do the same, so the others run only with ``--long``."""
    return str(request.param)


@pytest.fixture
def sqlite_file(tmp_path: Path) -> Path:
    """Where the SQLite store of this test lives."""
    return tmp_path / "test.db"


@pytest.fixture(scope="session")
def new_sqlite_store(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The file of an empty store. Tests copy it, because creating one takes longer than most of them."""
    import rota

    path = tmp_path_factory.mktemp("sqlite") / "new.db"
    rota.open(f"sqlite:///{path}").close()
    return path


@pytest.fixture
def url(engine: str, sqlite_file: Path, request: pytest.FixtureRequest) -> str:
    """A store of this test alone; opened twice it is the same one."""
    if engine == "postgresql":
        return str(request.getfixturevalue("warm_postgres_url"))
    if engine == "valkey":
        return str(request.getfixturevalue("valkey_url"))
    if engine == "memory":
        return f"memory://test-{next(_names)}?codec=json"
    shutil.copy(request.getfixturevalue("new_sqlite_store"), sqlite_file)
    # What most tests show does not hang on power cuts, so they do not wait for the disk.
    return f"sqlite:///{sqlite_file}?durability=normal"


@pytest.fixture(scope="session")
def postgres_server() -> Iterator[Server]:
    """A running server; the run fails where there is none."""
    from support.postgres import Server

    server = Server()
    try:
        yield server
    finally:
        server.close()


@pytest.fixture(scope="session")
def postgres_databases(postgres_server: Server) -> Iterator[Databases]:
    """Databases with the schema in place."""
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
    """The same for tests that are not about connections: stores use the sessions that other tests have left."""
    name = postgres_databases.take(warm=True)
    with postgres_databases.warm_sessions.enabled():
        yield postgres_server.dsn(name)
    postgres_databases.give(name)


@pytest.fixture
def empty_postgres_url(postgres_server: Server) -> Iterator[str]:
    """A database of this test alone, with nothing in it."""
    name = postgres_server.create_database()
    yield postgres_server.dsn(name)
    postgres_server.drop_database(name)


@pytest.fixture
def alter_database(postgres_server: Server) -> Iterator[Callable[[str, str], None]]:
    """``ALTER DATABASE`` for the database of a URL, until the test is over."""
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
    """A running server; the run fails where there is none."""
    from support.valkey import Server

    server = Server()
    try:
        yield server
    finally:
        server.close()


@pytest.fixture
def valkey_url(valkey_server: ValkeyServer) -> Iterator[str]:
    """The URL of an empty store that only this test uses."""
    database = next(_names) % 1000
    yield valkey_server.url(database)
    valkey_server.execute("FLUSHDB", database=database)
