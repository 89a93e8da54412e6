"""Selecting jobs by argument: codecs, Celery, redaction and the audit log."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any
from uuid import UUID

import pytest

import rota
import rota.web
from rota.testing import ManualClock
from web.conftest import Client, visible_text

from .conftest import Operator, Request

ENVELOPE = {"body": "", "content-type": "", "content-encoding": "", "headers": {}, "properties": {}}


class Reversed:
    """Stands in for encryption."""

    def encode(self, obj: Any) -> str:
        return json.dumps(obj)[::-1]

    def decode(self, text: str) -> Any:
        return json.loads(text[::-1])


@pytest.fixture
def engine() -> str:
    return "memory"


@pytest.fixture
def store(url: str, clock: ManualClock) -> Iterator[rota.Store]:
    with rota.open(url, clock=clock, codec=Reversed()) as opened:
        yield opened


def cancel(argument: str) -> Request:
    fields = {"queue": "mail", "state": "pending", "all": 1, "arg": argument}
    return Request(f"cancel mail --state pending --arg {argument}", "cancel", fields)


def test_arguments_are_decoded_and_stay_out_of_the_audit_log(store: rota.Store, operator: Operator) -> None:
    queue = store.queue("mail")
    _, kept = queue.enqueue_many([{"to": "ada"}, {"to": "grace"}])

    operator(cancel("to=ada"))

    assert [job.id for job in queue.jobs()] == [kept]
    (entry,) = store.audit_log()
    assert "--arg to=VALUE" in entry.command
    assert "ada" not in f"{entry.command} {entry.outcome}"


@pytest.mark.parametrize(("payload", "problem"), [({"to": "ada"}, "cannot decode"), (ENVELOPE, "Celery message")])
def test_an_unreadable_payload_refuses_the_change(
    store: rota.Store, operator: Operator, payload: Any, problem: str
) -> None:
    unreadable = store.queue("mail", codec=rota.JsonCodec()).enqueue(payload)
    store.queue("mail").enqueue({"to": "ada"})

    message = operator(cancel("to=ada")).message

    assert f"job {unreadable} in queue 'mail'" in message
    assert problem in message
    with pytest.raises(rota.PayloadError, match=problem):
        store.queue("mail").purge("pending", where=rota.JobFilter(args={"to": "ada"}))
    assert store.queue("mail").stats().pending == 2


def test_a_redacted_argument_cannot_be_probed(store: rota.Store) -> None:
    job = store.queue("mail").enqueue({"to": "ada", "pin": 1234})
    client = Client(rota.web.app(store, authorize=lambda *_: True, redact=lambda job: job.payload | {"pin": "***"}))

    def answers(guess: int) -> list[str]:
        queries = f"/jobs?arg=pin={guess}", f"/jobs?search={guess}", f"/search?q={guess}"
        confirmation = client.get("/actions/cancel", params=cancel(f"pin={guess}").fields).text
        return [text.replace(str(guess), "") for text in (*map(client.text, queries), visible_text(confirmation))]

    assert answers(1234) == answers(4321)
    assert client.job_ids("/jobs?arg=to=ada") == client.job_ids('/jobs?search="to":"ada"') == [job]
    assert client.link("/jobs?arg=to=ada&state=pending", "Cancel matching")


def test_typed_values_are_found_by_their_text() -> None:
    @dataclass
    class Order:
        id: UUID

    order = Order(UUID(int=7))
    with rota.open("memory://") as store:
        rota.App(store).task(name="unannotated")(lambda id: None).enqueue(order.id)
        typed = store.queue("typed", codec=rota.TypedCodec(Order))
        typed.enqueue(order)

        for queue in store.queue(), typed:
            assert len(queue.jobs(where=rota.JobFilter(args={"id": str(order.id)}))) == 1
        with pytest.raises(TypeError, match=r"str\(value\) for a UUID"):
            typed.jobs(where=rota.JobFilter(args={"id": order.id}))
        with pytest.raises(ValueError, match="args must not be empty"):
            typed.purge("pending", where=rota.JobFilter(args={}))


def test_without_a_queue_a_change_covers_all_and_asks(store: rota.Store, cli_operator: Operator) -> None:
    for name in "ab":
        store.queue(name).enqueue_many([{"n": 1}, {"n": 1}, {"n": 1}, {"n": 2}])
        store.queue(name).claim_one().fail("broken")
        store.queue(name).claim_one().retry("busy", delay=60)

    def run(command: str) -> tuple[bool, str]:
        report = cli_operator(Request(command, "", {}))
        return report.confirmation is not None, report.message

    assert run("purge --arg n=1 --dry-run")[1].startswith("Would delete 2 dead jobs from every queue.")
    assert run("run-now --arg n=1") == (True, "Made 2 retrying jobs ready.\n")
    assert run("redrive --arg n=1") == (True, "Requeued 2 dead jobs.\n")
    assert run("cancel --arg n=1") == (True, "Cancelled 6 jobs.\n")
    assert [job.payload for name in "ab" for job in store.queue(name).jobs()] == [{"n": 2}] * 2


def test_a_cancelled_id_shows_its_audit_entry(store: rota.Store, cli_operator: Operator) -> None:
    *_, last = store.queue("mail").enqueue_many([{"to": "ada"}] * 1_001)
    cli_operator(cancel("to=ada"))
    for _ in range(250):
        store.log_action("someone", "rota pause mail")

    page = visible_text(Client(rota.web.app(store, authorize=lambda *_: True)).get(f"/jobs/{last}").text)
    for text in cli_operator(Request(f"show {last}", "", {})).message, page:
        assert "was cancelled" in text
        assert "rota cancel mail --state pending" in text
        assert "not found" not in text
