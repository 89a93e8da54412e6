"""Payload encoding and name validation."""

from __future__ import annotations

import dataclasses
import math
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import pytest

from rota import JobSpec
from rota.errors import PayloadError, PayloadTooLarge
from rota.serialization.codecs import JsonCodec
from rota.serialization.typed import TypedCodec

EXACT: list[Any] = [
    *(None, True, 0, -1, 2**53 + 1, -(2**64), 10**400),
    *(1.5, -0.0, 5e-324, 1.7976931348623157e308, 0.1, 1e22),
    *("", "a\0b\x1f\x7f", "\u2028\ufeff\ufffd😀é e\u0301", '"\\/'),
    *([], {}, [[], {}, [None]], {"": 1, "\0": 2, "a": {"b": [1, 2, {"c": None}]}}, [1, 1.0, True, "1"]),
]
NAMES = [
    *('it\'s; DROP TABLE jobs; -- "x" `y` /* */', "%s %(a)s {0} {{}} $1 ? :p", "%", "_", "*", "[a-z]", "null", "0"),
    *("MyQueue", "myqueue", "MYQUEUE", " spaced ", "spaced", "é", "e\u0301", "\u00a0"),
    *("x" * 255, "x" * 254, "n" * 63 + "a", "n" * 63 + "b", "😀" * 255),
]


@dataclasses.dataclass
class Order:
    number: int
    lines: list[str]


def test_payloads_and_results_round_trip_exactly(queue: Any) -> None:
    """Contract: P1."""
    queue.enqueue_many([JobSpec(payload, keep_done=60) for payload in EXACT])

    jobs = queue.claim_batch("worker", len(EXACT))
    assert [repr(job.payload) for job in jobs] == [repr(payload) for payload in EXACT]

    for job in jobs:
        assert job.ack(job.payload)
    assert [repr(job.result) for job in queue.jobs()] == [repr(payload) for payload in EXACT]


def test_lossy_payload_is_rejected(queue: Any) -> None:
    """The error includes the path to the value. Contract: P1."""
    invalid: list[tuple[Any, str]] = [
        (math.nan, "payload"),
        ({"a": [1, math.inf]}, r"\['a'\]\[1\]"),
        ([b"x"], r"\[0\]"),
        ({"a": (1, 2)}, r"\['a'\]"),
        ([{1, 2}], r"\[0\]"),
        ({"when": datetime(2026, 1, 1, tzinfo=UTC)}, r"\['when'\]"),
        ({1: "a"}, "1"),
        (["\ud800"], r"\[0\]"),
    ]
    for payload, path in invalid:
        with pytest.raises(PayloadError, match=path):
            queue.enqueue(payload)
        with pytest.raises(PayloadError, match=path):
            queue.enqueue_many([1, payload])

    assert queue.jobs() == []


def test_each_claim_decodes_a_fresh_payload(queue: Any) -> None:
    """Contract: P1."""
    payload = {"a": [1]}
    queue.enqueue(payload)
    payload["a"].append(2)

    job = queue.claim_one()
    job.payload["a"].append(3)
    assert job.release()

    assert queue.claim_one().payload == {"a": [1]}


def test_payload_has_at_most_one_mebibyte(queue: Any) -> None:
    """Contract: P2."""
    queue.enqueue("x" * (2**20 - 2))

    with pytest.raises(PayloadTooLarge, match="1048576"):
        queue.enqueue("x" * (2**20 - 1))

    assert len(queue.claim_one().payload) == 2**20 - 2


def test_payload_size_limit_is_configurable(open_store: Callable[..., Any]) -> None:
    """It is measured in UTF-8 bytes. Contract: P2."""
    queue = open_store(max_payload_bytes=10).queue("mail")
    queue.enqueue_many(["x" * 8, "é" * 4])

    for payload in ("x" * 9, "é" * 5):
        with pytest.raises(PayloadTooLarge):
            queue.enqueue(payload)

    assert queue.stats().pending == 2


def test_custom_codec_supports_other_types(open_store: Callable[..., Any], store: Any) -> None:
    """Per queue, transport or store. Contract: P3."""
    order = Order(7, ["a", "b"])
    store.queue("orders", codec=TypedCodec(Order)).enqueue(order)
    assert store.queue("orders", codec=JsonCodec()).peek(1)[0].payload == {"number": 7, "lines": ["a", "b"]}

    assert open_store(codec=TypedCodec(Order)).queue("orders").claim_one().payload == order
    transport = store.transport("events", codec=TypedCodec(Order))
    transport.publish("a", order)
    assert transport.claim().event == order
    with pytest.raises(PayloadError, match="number"):
        transport.publish("a", Order("7", []))  # type: ignore[arg-type]


def test_payload_that_cannot_be_decoded_raises_when_it_is_read(store: Any) -> None:
    """It never breaks the batch. Contract: P3."""

    class Fragile:
        def encode(self, value: Any) -> str:
            return str(value)

        def decode(self, text: str) -> Any:
            if text == "broken":
                raise LookupError("no such type")
            return text

    queue = store.queue("mail", codec=Fragile())
    queue.enqueue_many(["fine", "broken", "fine, too"])

    first, broken, last = queue.claim_batch("worker", 3)

    assert (first.payload, last.payload) == ("fine", "fine, too")
    with pytest.raises(PayloadError, match="no such type") as raised:
        broken.payload  # noqa: B018
    assert broken.fail(raised.value)
    assert isinstance(queue.dead_letters()[0].payload, PayloadError)
    assert queue.ack_batch([first, last], "worker") == 2


# Names


def test_names_are_compared_code_point_by_code_point(store: Any) -> None:
    """Contract: P4."""
    for name in NAMES:
        store.queue(name).enqueue(name, group=name, name=name, unique_key=name, headers={name: name})

    assert store.queues() == sorted(NAMES)
    for name in NAMES:
        job = store.queue(name).claim_one(name)
        assert (job.payload, job.group, job.name, job.worker_id, job.headers) == (name, name, name, name, {name: name})
        assert store.queue(name).claim_one() is None


def test_groups_and_keys_are_compared_code_point_by_code_point(queue: Any) -> None:
    """Contract: P4."""
    ids = queue.enqueue_many([JobSpec(name, group=name, unique_key=name) for name in NAMES])

    assert len(set(ids)) == len(NAMES)
    assert [group.name for group in queue.groups()] == sorted(NAMES)


def test_invalid_names_are_rejected(store: Any, queue: Any) -> None:
    """Contract: P4."""
    calls: list[Callable[[Any], Any]] = [
        store.queue,
        store.transport,
        lambda name: queue.enqueue(1, group=name),
        lambda name: queue.enqueue(1, name=name),
        lambda name: queue.enqueue(1, unique_key=name),
        lambda name: queue.enqueue(1, headers={name: "x"}),
        queue.claim_one,
        lambda name: queue.ack_batch([], name),
        queue.pause,
        store.notify,
    ]
    for name in ("", "x" * 256, "a\0", "\n", "\x7f", "\x85", "\ud800", 1, b"x"):
        for call in calls:
            with pytest.raises((TypeError, ValueError)):
                call(name)

    assert store.queues() == []


def test_headers_must_be_strings(queue: Any) -> None:
    """Contract: P4."""
    headers = {"trace-id": "é😀\n\t", "empty": ""}

    assert queue.get_job(queue.enqueue(1, headers=headers)).headers == headers

    for invalid in ({"a": 1}, {"a": None}, ["a"], []):
        with pytest.raises(TypeError, match="headers"):
            queue.enqueue(1, headers=invalid)
