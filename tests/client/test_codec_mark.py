"""Every job that a custom codec has written says so, in a header that users never see."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.cli import main
from rota.testing import ManualClock
from rota.utils.validation import MAX_HEADER_BYTES
from support.sealed import Sealed

SEARCH = rota.JobFilter(args={"n": 1})


@pytest.fixture(params=["sqlite", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgresql", "valkey"))])
def engine(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture
def app(url: str) -> Iterator[rota.App]:
    with rota.open(url, codec=Sealed(), clock=ManualClock()) as store:
        yield rota.App(store)


def assert_marked(url: str) -> None:
    """Check that each job of the queue `default` is refused without the codec."""
    with rota.open(url, clock=ManualClock()) as plain:
        jobs = plain.queue().jobs()
        assert jobs
        for job in jobs:
            assert "rota-codec" not in job.headers
            with pytest.raises(rota.PayloadError, match="custom codec"):
                plain.queue().update([job.id], payload={})


def in_transaction(app: rota.App, task: Any) -> None:
    with app.store.transaction() as tx:
        tx.enqueue("default", {"n": 1})


def by_schedule(app: rota.App, task: Any) -> None:
    app.store.schedules.put("tick", 60, task.item(1))
    assert app.store.schedules.get("tick").item.headers == {}
    app.store.schedules.run_now("tick")


def as_callback(app: rota.App, task: Any) -> None:
    app.store.queue("other").start_batch([1], then=task.item(1))
    app.store.queue("other").claim_one().ack()


def as_child(app: rota.App, task: Any) -> None:
    parent = app.task(name="parent", queue="other")(
        lambda: rota.current_job().gather("all", [task.using(delay=60).item(1)])
    )
    parent.enqueue()
    app.drain()


def by_replacing(app: rota.App, task: Any) -> None:
    for n in 1, 2:
        task.using(unique_key="k", on_conflict="replace").enqueue(n)


WAYS: dict[str, Callable[[rota.App, Any], object]] = {
    "task": lambda app, task: task.enqueue(1),
    "name": lambda app, task: app.by_name("take").enqueue(n=1),
    "many": lambda app, task: app.store.queue().enqueue_many([{"n": 1}, task.item(1)]),
    "member": lambda app, task: app.start_batch([task.item(1)], then=task.item(2)),
    "event": lambda app, task: app.store.transport("default").publish("acme", {"n": 1}),
    "full headers": lambda app, task: task.using(headers={"a": "x" * (MAX_HEADER_BYTES - 1)}).enqueue(1),
    **{way.__name__: way for way in (in_transaction, by_schedule, as_callback, as_child, by_replacing)},
}


@pytest.mark.parametrize("way", WAYS)
def test_every_way_to_enqueue_marks_the_job(app: rota.App, url: str, way: str) -> None:
    """Contract: P3."""
    WAYS[way](app, app.task(name="take")(lambda n: None))

    assert_marked(url)


def test_mark_survives_a_copy_and_an_export(app: rota.App, url: str, tmp_path: Path) -> None:
    """Contract: M1, P3."""
    app.store.queue().enqueue({"n": 1})
    copy, imported, file = (
        f"sqlite:///{tmp_path}/copy.db",
        f"sqlite:///{tmp_path}/imported.db",
        f"{tmp_path}/jobs.jsonl",
    )

    for args in (
        ["copy", "--from", url, "--to", copy],
        ["export", file, "--url", url],
        ["import", file, "--url", imported],
    ):
        assert main(args) == 0

    assert_marked(copy)
    assert_marked(imported)


def test_task_does_not_see_the_mark(app: rota.App) -> None:
    """Contract: P3."""
    seen = []
    app.task(name="look")(lambda: seen.append(rota.current_job().headers)).using(headers={"a": "1"}).enqueue()

    app.drain()

    assert seen == [{"a": "1"}]


def test_only_rotas_own_codecs_leave_no_mark(url: str) -> None:
    """Contract: P3."""

    class Subclass(rota.JsonCodec):
        pass

    with rota.open(url) as store:
        for codec in rota.JsonCodec(), rota.TypedCodec(dict[str, int]):
            store.queue(codec=codec).enqueue({"n": 1})
        assert len(store.queue().jobs(where=SEARCH)) == 2

        store.queue(codec=Subclass()).enqueue({"n": 1})
        with pytest.raises(rota.PayloadError, match="custom codec"):
            store.queue().jobs(where=SEARCH)
