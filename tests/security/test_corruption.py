"""Corrupt rows and export files give a marked row or a clear error, and leave other jobs alone."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from hashlib import blake2b
from typing import Any

import pytest
from starlette.testclient import TestClient

import rota
import rota.web
from rota.client import transfer
from rota.testing import ManualClock
from transfer.stores import START, fill

JUNK_TEXT = ["{", "x", "null", "5", "[1]", "[{}]", '{"a":1}', '[{"at":"x"}]', '["a","b"]', '"x"', "[" * 5000]
JUNK = [*JUNK_TEXT, "", "\0", "\ud800", None, True, -1, 0, 2**31, 2**62, 2**70, 1.5, [], {}, {"a": 1}]
PAGES = ["/", "/jobs", "/jobs?search=x", "/jobs?state=dead", "/failures", "/audit", "/batches"]
EDITS = 25


def dashboard(store: rota.Store) -> TestClient:
    return TestClient(rota.web.app(store, authorize=lambda request, action: True))


@pytest.mark.parametrize("field", ["headers", "payload", "failures", "progress", "result"])
def test_corrupt_rows_do_not_affect_other_jobs(url: str, field: str) -> None:
    with rota.open("memory://") as source:
        source.queue("default").enqueue_many([rota.JobSpec({}, name="flaky", backoff=0)] * 2 * len(JUNK_TEXT))
        contents = transfer.dump(source.session.engine)
        (page,) = contents.pages
    jobs = page.records
    for index, junk in enumerate(JUNK_TEXT):
        jobs[2 * index] = jobs[2 * index]._replace(row=jobs[2 * index].row._replace(**{field: junk}))
    healthy, succeeded = {job.row.id for job in jobs[1::2]}, set()

    with rota.open(url) as store:
        store.session.engine.transfer.set_last_id(contents.last_id)
        store.session.engine.transfer.load("job", jobs)
        app, client = rota.App(store), dashboard(store)

        @app.task(name="flaky")
        def flaky() -> None:
            if rota.current_job().attempts == 1:
                raise rota.Retry(delay=0)
            succeeded.add(rota.current_job().id)

        for path in [*PAGES, *(f"/jobs/{job.row.id}" for job in jobs[::2])]:
            assert client.get(path).status_code == 200
        if field == "headers":
            assert client.get("/jobs").text.count("stored headers are corrupt") == len(JUNK_TEXT)
        app.run(burst=True, signals=False)
        assert healthy <= succeeded
        assert store.queue("default").stats().processing == 0
        assert [client.get(path).status_code for path in PAGES] == [200] * len(PAGES)


def test_a_corrupt_schedule_is_named(url: str) -> None:
    with rota.open(url) as store:
        store.schedules.put("nightly", "@daily", rota.JobSpec(1))
        schedules = store.session.engine.schedules
        for junk in JUNK_TEXT:
            (row,) = schedules.page(1, None)
            schedules.replace(row.name, row, row._replace(definition=junk), ())
            assert dashboard(store).get("/").status_code == 200
            assert "nightly" in dashboard(store).get("/schedules").text
        assert store.schedules.delete("nightly")


def slots(document: Any) -> Iterator[tuple[dict[str, Any], str]]:
    for name, value in document.items():
        yield document, name
        if isinstance(value, dict):
            yield from slots(value)


def edit(lines: list[str], rng: random.Random) -> list[str]:
    """Replace one value in a random kind of record, and correct the checksum."""
    documents = [json.loads(line) for line in lines[:-1]]
    kind = rng.choice(sorted({next(iter(document)) for document in documents}) + ["job"] * 8)
    parent, name = rng.choice(list(slots(rng.choice([document for document in documents if kind in document]))))
    parent[name] = rng.choice(JUNK)
    print("edited", kind, name, repr(parent[name])[:30])
    edited = [json.dumps(document) for document in documents]
    return [*edited, json.dumps({"end": blake2b("".join(edited).encode()).hexdigest()})]


def check_import(store: rota.Store, lines: list[str]) -> bool:
    """Return whether the import succeeded, in which case the store must work."""
    try:
        transfer.load(store.session.engine, transfer.read_export(lines))
    except ValueError, rota.RotaError:
        return False
    client = dashboard(store)
    assert [client.get(path).status_code for path in PAGES] == [200] * len(PAGES)
    for name in store.queues():
        queue = store.queue(name)
        queue.jobs()
        for job in queue.claim_batch("worker", 100):
            job.retry("again")
    return True


@pytest.mark.long
def test_an_edited_export_is_refused_or_usable(url: str, seed: str) -> None:
    rng, clock, lines = random.Random(seed), ManualClock(START), list[str]()
    with rota.open("memory://", clock=clock) as source:
        fill(source, clock, 0, steps=30)
        transfer.write_export(transfer.dump(source.session.engine), lines.append)

    loaded = 0
    for _ in range(EDITS):
        with rota.open(url, clock=clock) as store:
            try:
                loaded += check_import(store, edit(lines, rng))
            finally:
                store.session.engine.transfer.clear()
                store.session.engine.transfer.set_incomplete(False)
    assert 0 < loaded < EDITS
