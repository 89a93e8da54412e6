"""Stores that earlier releases wrote are opened, and work like those of this one."""

from __future__ import annotations

import random
import re
import sqlite3
from contextlib import closing
from pathlib import Path
from typing import Any

import psycopg
import pytest

import rota
from rota.testing import ManualClock

from . import contents

HERE = Path(__file__).parent
RELEASES = sorted(path.name for path in HERE.iterdir() if path.name[0].isdigit())
ADVICE = """\
The store in tests/releases/{0} does not work as one that was written now.
If {0} is released: users have such stores. Leave the text as it is, and add a file to the folder "schema" of the engine
that changes their tables.
If {0} is not released yet, and you have changed tables or tests/releases/contents.py: write the text anew with
`python tests/releases/write.py`."""

# The ids of jobs and batches, which come from one counter. Actions have their own.
_ID = re.compile(r"((?<!AuditEntry\()\b(?:id|batch|example|callback|last_job)=|\bjob )(\d+)")


@pytest.fixture
def old_url(engine: str, release: str, tmp_path: Path, request: pytest.FixtureRequest) -> str:
    """The URL of the store that a release wrote."""
    text = (HERE / release / f"{engine}.sql").read_text(encoding="utf-8")
    if engine == "sqlite":
        with closing(sqlite3.connect(tmp_path / "old.db")) as connection:
            connection.executescript(text)
        return f"sqlite:///{tmp_path}/old.db?durability=normal"
    url: str = request.getfixturevalue("empty_postgres_url")
    with psycopg.connect(url) as connection:
        connection.execute(text.encode())
    return url


def read_and_work(url: str, written: bool) -> list[Any]:
    """Return what a store says about its contents, what happens when it is worked off, and what is left."""
    clock = ManualClock(contents.WRITTEN_AT)
    with rota.open(url, clock=clock, rng=random.Random(1), migrate=True) as store:
        if not written:
            contents.write(store, clock)
    clock.set(contents.WRITTEN_AT + 60)
    with rota.open(url, clock=clock, rng=random.Random(1)) as store:
        return [contents.read(store), contents.work(store, clock), contents.read(store)]


def lines(url: str, written: bool) -> list[str]:
    """Return what was found in short pieces, so that a failure shows the difference.

    Claims draw numbers, too, also when they find nothing. So ids are replaced by their places in the order of all ids.
    """
    text = repr(read_and_work(url, written))
    ids = {int(id) for _, id in _ID.findall(text)}
    places = {str(id): str(place) for place, id in enumerate(sorted(ids))}
    return re.split(r", (?=\w+=)", _ID.sub(lambda found: found[1] + places[found[2]], text))


@pytest.mark.parametrize("engine", ["sqlite", "postgresql"])
@pytest.mark.parametrize("release", RELEASES)
def test_a_store_of_a_release_works_as_one_of_today(release: str, old_url: str, url: str) -> None:
    try:
        both = zip(lines(old_url, True), lines(url, False), strict=True)
        assert [(old, new) for old, new in both if old != new] == []
    except Exception as error:
        error.add_note(ADVICE.format(release))
        raise


def test_this_release_has_a_text() -> None:
    assert rota.__version__ in RELEASES, "run `python tests/releases/write.py`"
