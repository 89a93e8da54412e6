"""Large payloads, which are read after their claim."""

from __future__ import annotations

from contextlib import closing

import pytest

import rota
from support.proxy import proxy
from support.valkey import Server

LARGE = "é" * 20_000


@pytest.fixture(scope="module")
def server():
    with closing(Server()) as server:
        yield server


@pytest.fixture
def queues(server, request):
    """Yield a queue, a proxy, and the same queue through that proxy, whose connection is already open."""
    with rota.open(server.url()) as direct, proxy(server.url()) as network, rota.open(network.url) as proxied:
        queue, consumer = direct.queue(request.node.name), proxied.queue(request.node.name)
        queue.enqueue(LARGE)
        consumer.claim_one("w").ack()
        yield queue, network, consumer


def test_only_large_payloads_take_a_second_round_trip(queues):
    queue, network, consumer = queues
    payloads = [LARGE, LARGE + "2", "small", "small too", LARGE + "3", LARGE + "4"]
    queue.enqueue_many(payloads)
    requests = []
    network.cut_reply_to = requests.append

    received, reads = [], []
    for _ in payloads:
        requests.clear()
        received.append(consumer.claim_one("w").payload)
        reads.append(sum(b"HMGET" in request for request in requests))

    assert received == payloads
    assert reads == [1, 1, 0, 0, 1, 1]


def test_a_job_that_is_deleted_before_its_payload_is_read_is_left_out(queues):
    queue, network, consumer = queues
    first, deleted, last = queue.enqueue_many([LARGE + "1", LARGE + "2", LARGE + "3"])
    network.cut_reply_to = lambda request: b"HMGET" in request and not queue.cancel(deleted)

    jobs = consumer.claim_batch("w", 3)

    assert [(job.id, job.payload) for job in jobs] == [(first, LARGE + "1"), (last, LARGE + "3")]


def test_a_failed_read_costs_no_attempt(queues):
    queue, network, consumer = queues
    queue.enqueue(LARGE, max_attempts=1)
    network.cut_reply_to = lambda request: b"HMGET" in request

    with pytest.raises(rota.OutcomeUnknown):
        consumer.claim_one("w")

    job = consumer.claim_one("w")
    assert (job.payload, job.attempts) == (LARGE, 1)
