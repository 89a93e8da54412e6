"""What can happen to a server between reserving an ID and storing its job. Contract: C10."""

from __future__ import annotations

import pytest

import rota
from rota import JobSpec
from support.reserved_ids import ids_of, reserve, store_reserved
from support.valkey import Server


def test_one_reservation_spans_the_partitions_of_a_server(valkey_url: str) -> None:
    with rota.open(valkey_url) as store:
        queue = store.queue("imports", partitions=4)
        jobs = reserve(queue, *(JobSpec(number, group=f"customer-{number % 7}") for number in range(20)), 20)

        assert store_reserved(queue, *jobs) == ids_of(jobs)
        assert [queue.get_job(job.reserved_id).payload for job in jobs] == list(range(21))


def test_a_reserved_id_outlives_a_flush(valkey_server: Server, valkey_url: str) -> None:
    with rota.open(valkey_url) as store:
        queue = store.queue("imports", partitions=4)
        jobs = reserve(queue, "reserved")
        valkey_server.execute("FLUSHALL")

        assert store_reserved(queue, *jobs) == ids_of(jobs)
        assert queue.get_job(jobs[0].reserved_id).payload == "reserved"


def test_an_id_that_leads_to_another_partition_is_refused(valkey_server: Server, valkey_url: str) -> None:
    """No lookup would find its job. A queue's partitions only change if it is lost and created anew."""
    with rota.open(valkey_url) as store:
        jobs = reserve(store.queue("imports"), *[JobSpec("x", group="ada")] * 2)
    valkey_server.execute("FLUSHALL")

    with rota.open(valkey_url) as store:
        queue = store.queue("imports", partitions=4)
        with pytest.raises(rota.EngineUnavailable, match="no longer available"):
            store_reserved(queue, *jobs)
        assert queue.jobs() == []
