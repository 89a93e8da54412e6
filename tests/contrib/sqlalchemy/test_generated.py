"""Random workflows that write to two databases through failures, and an oracle for how often each write is stored.

The writes of a finished step or a done job exist exactly once if their session carries the checkpoint or ack. Any other
session's exist at least once, and are repeated only if a commit has failed.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Literal

import pytest
import sqlalchemy as sa
from flask import Flask
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column
from sqlalchemy.util import greenlet_spawn

import rota
import rota.contrib.flask
from rota.contrib.sqlalchemy import install

from .shop import Shop

type Database = Literal["shop", "ledger"]
DATABASES: tuple[Database, ...] = ("shop", "ledger")
LABELS = range(1, 41)


class Base(DeclarativeBase):
    pass


class Tally:
    """Each write adds 1 to its own label, either in the row that is there or in a new one."""

    id: Mapped[int] = mapped_column(primary_key=True)
    label: Mapped[int]
    count: Mapped[int]


class ShopTally(Tally, Base):
    __tablename__ = "shop"


class LedgerBase(DeclarativeBase):
    metadata = sa.MetaData(info={"bind_key": "ledger"})  # As Flask-SQLAlchemy marks a bind's tables.


class LedgerTally(Tally, LedgerBase):
    __tablename__ = "ledger"


MODELS: dict[Database, Any] = {"shop": ShopTally, "ledger": LedgerTally}


@dataclass(frozen=True)
class Write:
    label: int
    database: Database
    how: str

    def apply(self, session: Session) -> None:
        model = MODELS[self.database]
        match self.how:
            case "add" | "add and flush":
                session.add(model(label=self.label, count=1))
                if self.how == "add and flush":
                    session.flush()
            case "attribute":
                session.scalars(sa.select(model).filter_by(label=self.label).limit(1)).one().count += 1
            case "update":
                session.execute(sa.update(model).filter_by(label=self.label).values(count=model.count + 1))
            case "raw SQL":
                sql = f"INSERT INTO {self.database} (label, count) VALUES ({self.label}, 1) RETURNING id"
                session.connection(bind_arguments={"mapper": model}).exec_driver_sql(sql).all()


@dataclass(frozen=True)
class Step:
    """Reads, writes, and ends. A "flaky" step fails once, and a "failed" one for good, which its task handles."""

    writes: list[Write]
    ending: Literal["done", "flaky", "failed"]
    is_parallel: bool


@dataclass
class Program:
    """The actions of a task, followed by its last writes. A `Write` among the actions is the task's own.

    Attributes:
        setup: How the task gets its sessions. With "own ledger", the ledger's is from a hand-written middleware.
        lost_commits: The commits that raise, by their number, and whether they take effect all the same.
    """

    setup: str
    is_store_in_shop: bool
    is_shop_first: bool
    is_flaky: bool
    lost_commits: dict[int, bool]
    actions: list[Step | Write | Literal["wait", "lock"]] = field(default_factory=list)
    last_writes: list[Write] = field(default_factory=list)


def generate(rng: random.Random, setup: str) -> Program:
    labels = iter(LABELS)

    def writes(databases: tuple[Database, ...], most: int) -> list[Write]:
        ways = ["add", "add and flush", "attribute", "update", "raw SQL"]
        return [Write(next(labels), rng.choice(databases), rng.choice(ways)) for _ in range(rng.randint(0, most))]

    program = Program(
        setup,
        is_store_in_shop=rng.random() < 0.75,
        is_shop_first=rng.random() < 0.5 and setup != "own ledger",
        is_flaky=rng.random() < 0.3,
        lost_commits={rng.randrange(6): rng.random() < 0.5 for _ in range(rng.randint(0, 3))},
    )
    is_plain = True  # Parallel and failed steps have further rules once their task holds a lock or a write.
    for kind in rng.choices(["step", "wait", "lock", "write"], [5, 2, 1, 2], k=rng.randint(0, 5)):
        if kind == "step":
            ending: Any = rng.choice(["done", "done", "flaky", "failed" if is_plain else "done"])
            is_parallel = is_plain and setup != "own ledger" and rng.random() < 0.25
            databases = DATABASES[:1] if setup == "own ledger" and rng.random() < 0.8 else DATABASES
            # A hand-written middleware does not roll back a step that fails.
            ending = "done" if setup == "own ledger" and databases == DATABASES else ending
            program.actions.append(Step(writes(databases, 3 if is_plain else 1), ending, is_parallel))
        elif kind == "wait":
            program.actions.append("wait")
        elif kind == "lock" and setup == "flask":
            program.actions.append("lock")
            is_plain = False
        elif kind == "write":
            program.actions.append(Write(next(labels), "shop", "add"))
            is_plain = False
    program.last_writes = writes(DATABASES, 4)
    return program


def predict(program: Program, *, is_sqlite: bool) -> tuple[str, dict[int, range]]:
    """Return the job's final state, and how often each label may be stored."""
    once, maybe_repeated = range(1, 2), range(1, 2 + len(program.lost_commits))
    can_carry = program.is_store_in_shop and program.setup != "flask"
    counts = dict.fromkeys(LABELS, range(1))
    tasks_writes: list[Write] = []

    def expect(writes: list[Write], *, is_carried: bool) -> None:
        counts.update({w.label: once if is_carried and w.database == "shop" else maybe_repeated for w in writes})

    for action in program.actions:
        if isinstance(action, Write):
            tasks_writes.append(action)
        elif isinstance(action, Step) and action.ending != "failed":
            # The step's query flushes the task's writes, which on SQLite then block the checkpoint.
            if (
                program.setup == "flask"
                and tasks_writes
                and (action.writes or (is_sqlite and program.is_store_in_shop))
            ):
                return "dead", counts
            if program.setup == "own ledger" and any(write.database == "ledger" for write in action.writes):
                return "dead", counts
            expect(action.writes, is_carried=can_carry)
    tasks_writes += program.last_writes
    waits_for_middleware = program.setup == "own ledger" and any(w.database == "ledger" for w in tasks_writes)
    expect(tasks_writes, is_carried=can_carry and not waits_for_middleware)
    return "done", counts


class Runner:
    """Runs one program in an app of its own."""

    def __init__(self, program: Program, urls: dict[Database, sa.URL], stack: ExitStack) -> None:
        self.program, self.app = program, rota.App("memory://")
        self._failed: set[object] = set()
        self._commits = itertools.count()
        self.sessions: dict[Database, Callable[[], Any]] = {}
        if program.setup == "flask":
            engines = self._set_up_flask(urls)
        else:
            order = DATABASES if program.is_shop_first else DATABASES[::-1]
            engines = [self._set_up_database(name, urls[name]) for name in order]
        for engine in engines:
            stack.callback(engine.dispose)
            engine.dialect.do_commit = partial(self._commit, engine.dialect.do_commit)

    def _set_up_flask(self, urls: dict[Database, sa.URL]) -> list[Any]:
        web = Flask(__name__)
        web.config.update(SQLALCHEMY_DATABASE_URI=urls["shop"], SQLALCHEMY_BINDS={"ledger": urls["ledger"]})
        db = SQLAlchemy(web)
        rota.contrib.flask.install(self.app, web)
        self.sessions = dict.fromkeys(DATABASES, db.session)
        with web.app_context():
            return list(db.engines.values())

    def _set_up_database(self, name: Database, url: sa.URL) -> Any:
        if self.program.setup == "async":
            driver = "sqlite+aiosqlite" if url.drivername == "sqlite" else "postgresql+asyncpg"
            async_engine = create_async_engine(url.set(drivername=driver), poolclass=sa.NullPool)
            db = install(self.app, async_engine)
            self.sessions[name] = lambda: db().sync_session
            return async_engine.sync_engine
        engine = sa.create_engine(url)

        def own() -> Iterator[Session]:
            with Session(engine) as session, session.begin():
                yield session

        is_own = (self.program.setup, name) == ("own ledger", "ledger")
        self.sessions[name] = self.app.around(own) if is_own else install(self.app, engine)
        return engine

    def _commit(self, commit: Callable[[Any], None], connection: Any) -> None:
        takes_effect = self.program.lost_commits.get(next(self._commits))
        connection.rollback() if takes_effect is False else commit(connection)
        if takes_effect is not None:
            raise ConnectionError("the connection broke during the commit")

    def _fail_once(self, place: object) -> None:
        if place not in self._failed:
            self._failed.add(place)
            raise ConnectionError("the warehouse is restarting")

    def _write(self, writes: list[Write]) -> None:
        for write in writes:
            write.apply(self.sessions[write.database]())

    def _step(self, step: Step) -> None:
        self.sessions["shop"]().scalar(sa.select(ShopTally.id))
        self._write(step.writes)
        if step.ending == "flaky":
            self._fail_once(id(step))
        elif step.ending == "failed":
            raise rota.Fail("out of stock")

    def task(self) -> None:
        job = rota.current_job()
        for number, action in enumerate(self.program.actions):
            if isinstance(action, Step):
                name, function = f"step {number}", partial(self._step, action)
                with suppress(rota.StepFailed) if action.ending == "failed" else ExitStack():
                    job.parallel({name: function}) if action.is_parallel else job.step(name, function)
            elif isinstance(action, Write):
                self._write([action])
            elif action == "wait":
                job.sleep(f"wait {number}", 60)
            else:
                with (session := self.sessions["shop"]()).no_autoflush:
                    session.scalar(sa.select(ShopTally.id).limit(1).with_for_update())
        self._write(self.program.last_writes)
        if self.program.is_flaky:
            self._fail_once("task")
        if self.program.setup == "flask":
            self.sessions["shop"]().commit()

    async def async_task(self) -> None:
        job = rota.current_job()
        for number, action in enumerate(self.program.actions):
            if isinstance(action, Step):
                name, function = f"step {number}", partial(greenlet_spawn, self._step, action)
                with suppress(rota.StepFailed) if action.ending == "failed" else ExitStack():
                    await (job.aparallel({name: function}) if action.is_parallel else job.astep(name, function))
            elif isinstance(action, Write):
                self._write([action])
            else:
                await job.asleep(f"wait {number}", 60)
        await greenlet_spawn(self._write, self.program.last_writes)
        if self.program.is_flaky:
            self._fail_once("task")

    def run(self, store_url: str) -> Any:
        async def run_async() -> None:
            await self.async_task()

        function: Any = run_async if self.program.setup == "async" else lambda: self.task()
        task = self.app.task(name="generated", backoff=0, max_attempts=20, keep_done=10**6)(function)
        with self.app.testing(store_url if self.program.is_store_in_shop else "memory://") as jobs:
            result = task.enqueue()
            for _ in range(100):
                if (record := result.record()).state in ("done", "dead"):
                    break
                self.app.drain(raises=False)
                jobs.clock.advance(61)
            self.app.store.queue().purge()
            return record


@pytest.fixture
def engines(shop: Shop, tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[dict[Database, sa.Engine]]:
    if shop.is_sqlite:
        ledger = sa.create_engine(f"sqlite:///{tmp_path}/ledger.db")
    else:
        url = sa.make_url(request.getfixturevalue("empty_postgres_url"))
        ledger = sa.create_engine(url.set(drivername=shop.url.drivername, query={}))
    Base.metadata.create_all(shop.engine)
    LedgerBase.metadata.create_all(ledger)
    yield {"shop": shop.engine, "ledger": ledger}
    Base.metadata.drop_all(shop.engine)
    ledger.dispose()


def reset(engines: dict[Database, sa.Engine]) -> None:
    for name, engine in engines.items():
        with engine.begin() as connection:
            connection.execute(sa.delete(MODELS[name]))
            connection.execute(sa.insert(MODELS[name]), [{"label": label, "count": 0} for label in LABELS])


def read_counts(engines: dict[Database, sa.Engine]) -> dict[int, int]:
    counts = dict.fromkeys(LABELS, 0)
    for name, engine in engines.items():
        with engine.connect() as connection:
            for label, count in connection.execute(sa.select(MODELS[name].label, MODELS[name].count)):
                counts[label] += count
    return counts


@pytest.mark.parametrize("setup", ["install", "async", "own ledger", "flask"])
@pytest.mark.parametrize(
    "numbers", [range(10), pytest.param(range(10, 35), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_the_writes_that_a_job_reports_are_stored(
    shop: Shop, url: str, engines: dict[Database, sa.Engine], setup: str, numbers: range
) -> None:
    for number in numbers:
        program = generate(random.Random(f"{setup} {number}"), setup)
        state, allowed = predict(program, is_sqlite=shop.is_sqlite)
        reset(engines)
        with ExitStack() as stack:
            record = Runner(program, {name: engine.url for name, engine in engines.items()}, stack).run(url)

        wrong = {label: count for label, count in read_counts(engines).items() if count not in allowed[label]}
        assert (record.state, wrong) == (state, {}), f"{number}: {program}\n{record.last_error}"
