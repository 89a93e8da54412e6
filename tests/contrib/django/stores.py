"""A project for each place that its jobs can be in."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from .project import Project, project

JOINED = ["sqlite", pytest.param("postgresql", marks=pytest.mark.long), "testing"]
"""Stores whose writes take part in Django's transaction."""
STORES = [*JOINED, "separate"]
SEPARATE_SERVERS = {"separate postgresql": "warm_postgres_url", "separate valkey": "valkey_url"}
"""More separate stores, with the fixtures that provide them."""


@contextmanager
def project_with(store: str, request: pytest.FixtureRequest) -> Iterator[Project]:
    directory: Path = request.getfixturevalue("tmp_path")

    def sqlite(name: str) -> str:
        return f"sqlite:///{shutil.copy(request.getfixturevalue('new_sqlite_store'), directory / name)}"

    url = request.getfixturevalue("warm_postgres_url") if store == "postgresql" else sqlite("project.db")
    options = {"url": sqlite("jobs.db")} if store == "separate" else {}
    if server := SEPARATE_SERVERS.get(store):
        options["url"] = request.getfixturevalue(server)
    with project(url, **options) as site, ExitStack() as stack:
        if store == "testing":
            site.clock = stack.enter_context(site.app.testing()).clock
        yield site


def payloads(site: Project, queue: str) -> list[object]:
    return [job.payload for job in site.store.queue(queue).jobs()]
