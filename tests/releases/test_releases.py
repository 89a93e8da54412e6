"""Upgrades: a store written by any release must behave like one written by the current code."""

from __future__ import annotations

import hashlib
import random
import re
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.client import transfer
from rota.testing import ManualClock
from support.studio import Studio

from . import applications, contents
from .history import COMMITS, VERSION

HERE = Path(__file__).parent
RELEASES = sorted(path.name for path in HERE.iterdir() if path.name[0].isdigit())
ADVICE = """\
The snapshot in tests/releases/{0} behaves differently from a new store.
If {0} has been released, keep the snapshot and add a migration to the engine.
Otherwise, regenerate it with `python tools/generate.py`."""

# Job and batch IDs, which share a sequence. Audit entries have their own.
_ID = re.compile(
    r"((?<!AuditEntry\()\b(?:id|batch|example|callback|last_job)=|\bjob "
    r"|'rota-batch': '|'rota-parent': '\d+ |\bbatches=\(\('\w+', )(\d+)"
)


type Fill = Callable[[rota.Store, ManualClock], object]


def load(export: str, store: rota.Store, clock: ManualClock) -> None:
    clock.set(contents.WRITTEN_AT + 30)
    transfer.load(store.session.engine, transfer.read_export(export.splitlines()))


def exercise(release: str, url: str, fill: Fill | None) -> list[Any]:
    """Return a store's contents, a log of processing all its jobs, and its contents afterwards.

    Then check that the unfinished work of its applications resumes correctly.
    """
    clock = ManualClock(contents.WRITTEN_AT)
    # The first handle stays open, because a store in memory would end with it.
    with rota.open(url, clock=clock, rng=random.Random(1), migrate=True) as first:
        if fill:
            fill(first, clock)
        clock.set(contents.WRITTEN_AT + 60)
        with rota.open(url, clock=clock, rng=random.Random(1)) as store:
            results = [contents.read(store), contents.process(store, clock), contents.read(store)]
            if contents.has_studio(release):
                with closing(rota.App(store)) as app:
                    Studio(app).finish()
            assert applications.resume(store, clock, contents.WRITTEN_AT) == applications.EXPECTED
            return results


def transcript(release: str, url: str, fill: Fill | None) -> list[str]:
    """Exercise a store, and split the results into short pieces for a readable diff.

    IDs are replaced by their rank, because restores and empty claims leave gaps in the sequence.
    """
    text = repr(exercise(release, url, fill))
    if release in ("0.1.0", "0.2.0.dev3"):  # These did not record which worker a job had died with.
        text = re.sub(r"(, )?Failure\([^()]*error='worker lost'\)", "", text)
    if release.startswith(("0.1.", "0.2.")):  # Nor where a step began. An error's number counts earlier checkpoints.
        text = re.sub(r"'started:[^']*', |(?<='error:)\d+", "", text)
    ids = {int(id) for _, id in _ID.findall(text)}
    ranks = {str(id): str(rank) for rank, id in enumerate(sorted(ids))}
    return re.split(r", (?=\w+=)", _ID.sub(lambda match: match[1] + ranks[match[2]], text))


def assert_same(release: str, old_url: str, new_url: str, *, fill_old: Fill | None, fill_new: Fill) -> None:
    try:
        before, after = transcript(release, old_url, fill_old), transcript(release, new_url, fill_new)
        pairs = zip(before, after, strict=True)
        assert [(old, new) for old, new in pairs if old != new] == []
    except Exception as error:
        error.add_note(ADVICE.format(release))
        raise


def cases(releases: Iterable[str], *engines: str) -> list[Any]:
    """Combine releases with engines. Each case takes seconds, so all but the last release on SQLite are long."""
    return [
        pytest.param(*case, marks=[] if case == (VERSION, "sqlite") else [pytest.mark.long])
        for case in product(releases, engines)
    ]


@pytest.mark.parametrize(("release", "engine"), cases(RELEASES, "sqlite", "postgresql", "valkey"))
def test_snapshot_behaves_like_a_new_store(release: str, engine: str, old_url: str, url: str) -> None:
    new_url = f"{url}&prefix=new" if engine == "valkey" else url

    assert_same(release, old_url, new_url, fill_old=None, fill_new=partial(contents.write, release=release))


@pytest.mark.parametrize(
    ("release", "engine"),
    cases(RELEASES, "sqlite") + cases(COMMITS, "memory", "postgresql", "valkey"),
)
def test_export_imports_like_a_new_one(
    release: str, engine: str, url: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    others = {
        "memory": url.replace("?", "-new?"),
        "sqlite": f"sqlite:///{tmp_path}/new.db?durability=normal",
        "valkey": f"{url}&prefix=new",
    }
    new_url = others.get(engine) or request.getfixturevalue("empty_postgres_url")
    old, new = (HERE / release / "export.jsonl").read_text(encoding="utf-8"), contents.export(release)

    assert_same(release, url, new_url, fill_old=partial(load, old), fill_new=partial(load, new))


def test_current_release_has_a_snapshot() -> None:
    assert rota.__version__ in RELEASES, "run `python tools/generate.py`"


def test_released_snapshots_and_migrations_are_frozen() -> None:
    root = HERE.parents[1]
    changelog = (root / "CHANGELOG.md").read_text(encoding="utf-8")
    released = [release for release in RELEASES if f"## {release} (unreleased)" not in changelog]
    files = [
        *root.glob("src/rota/engines/**/[0-9][0-9][0-9]_*.sql"),
        *(f for r in released for f in (HERE / r).iterdir()),
    ]

    found = {f"{hashlib.sha256(file.read_bytes()).hexdigest()}  {file.relative_to(root).as_posix()}" for file in files}

    frozen = set((HERE / "frozen.sha256").read_text(encoding="utf-8").splitlines())
    assert not frozen - found, "users' stores depend on these files: restore them, and add a migration instead"
    assert not found - frozen, "add these lines to tests/releases/frozen.sha256"
