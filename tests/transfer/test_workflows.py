"""Copying and erasing versions, inboxes, step counts, quotas, DAGs, backfills, reruns and streams."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import rota
from rota.client import transfer
from rota.testing import ManualClock
from support.studio import QUEUES, QUOTA, SECRET, TENANT, Studio, said, say
from tasks.workflows.incidents import TickingClock
from transfer.stores import START, snapshot


@pytest.fixture
def stores(url: str) -> Iterator[tuple[rota.Store, rota.Store]]:
    clock = TickingClock(START)
    with rota.open(url, clock=clock) as store, rota.open("memory://", clock=clock) as other:
        yield store, other


def export(store: rota.Store) -> list[str]:
    lines: list[str] = []
    transfer.write_export(transfer.dump(store.session.engine), lines.append)
    return lines


@pytest.mark.parametrize("direction", ["export from", "copy to"])
def test_unfinished_work_goes_on_in_the_other_store(stores: tuple[rota.Store, rota.Store], direction: str) -> None:
    """Contract: M1, F13."""
    source, target = stores if direction == "export from" else stores[::-1]
    Studio(rota.App(source)).start()

    if direction == "export from":
        transfer.load(target.session.engine, transfer.read_export(export(source)))
    else:
        transfer.copy(source.session.engine, target.session.engine, lambda counts: None)

    assert snapshot(target) == snapshot(source)
    Studio(rota.App(target)).finish()


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_a_full_stream_survives_a_round_trip(stores: tuple[rota.Store, rota.Store]) -> None:
    """Contract: M1, O1."""
    store, other = stores
    entries = [f"{number:02}".ljust(2**19 - 18, "x") for number in range(32)]

    def declare(app: rota.App) -> rota.Task[[], None]:
        return app.task(lambda: list(map(say, entries)).clear(), name="write", keep_done=60)

    with rota.open("memory://", clock=ManualClock(START)) as source:
        job_id = declare(app := rota.App(source)).enqueue().id
        app.drain()
        transfer.load(store.session.engine, transfer.read_export(export(source)))
    transfer.copy(store.session.engine, other.session.engine, lambda counts: None)

    assert said(declare(rota.App(other)).get_result(job_id)) == entries


def test_erasure_leaves_only_the_tenants_quota(stores: tuple[rota.Store, rota.Store]) -> None:
    store, _ = stores
    Studio(rota.App(store)).start()

    erasure = store.erase_group(TENANT)

    assert erasure.remaining == []
    assert [job for queue in QUEUES for job in store.queue(queue).jobs()] == []
    assert [line for line in erasure.left if QUOTA in line]
    assert store.delete_limit(QUOTA)
    assert [line for line in export(store) if SECRET in line or TENANT in line] == []
