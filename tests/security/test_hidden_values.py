"""Rota's own messages do not store the values that a codec encrypts."""

from __future__ import annotations

import json
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Literal

import pydantic
import pytest
from starlette.testclient import TestClient

import rota
import rota.web
from rota.cli import main
from rota.testing import ManualClock

SECRET = "4111-1111"


@dataclass
class Scrambled:
    key: str = SECRET

    def encode(self, value: Any) -> str:
        return json.dumps(value).encode().hex()

    def decode(self, text: str) -> Any:
        return json.loads(bytes.fromhex(text))


def test_stored_errors_quote_no_values(tmp_path: Path) -> None:
    clock = ManualClock()
    app = rota.App(f"sqlite:///{tmp_path}/jobs.db", codec=Scrambled(), clock=clock, task_defaults={"max_attempts": 1})

    @app.task(name="charge")
    def charge(amount: int = 0, extra: Any = None) -> None: ...

    @app.task
    def enqueues_wrong_type() -> None:
        charge.enqueue(SECRET)

    @app.task
    def enqueues_changing_value() -> None:
        charge.enqueue(extra=iter([SECRET]))

    @app.task
    def enqueues_raw() -> None:
        app.store.queue("raw", codec=rota.JsonCodec()).enqueue({SECRET})

    queue = app.store.queue("default", max_attempts=1)
    for payload in ({"amount": SECRET}, {"card": SECRET}, [SECRET]):
        queue.enqueue(payload, name="charge")
    app.store.queue("default", codec=rota.JsonCodec()).enqueue("not hex", name="charge")
    for task in (enqueues_wrong_type, enqueues_changing_value, enqueues_raw):
        task.enqueue()
    clock.advance(365 * 86_400)  # A payload that does not fit first waits for a deployment.
    app.drain(raises=False)

    errors = [job.last_error or "" for job in queue.dead_letters()]
    app.close()
    assert len(errors) == 7
    assert not [error for error in errors if SECRET in error or "AttributeError" in error]


def test_the_audit_log_omits_signal_values(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with rota.open(url) as store:
        job_id, value = store.queue("default").enqueue({}), json.dumps(SECRET)
        client = TestClient(rota.web.app(store, authorize=lambda request, action: True))
        form = {"queue": "default", "id": str(job_id), "name": "first", "value": value}
        client.post("/actions/signal", data=form, headers={"Sec-Fetch-Site": "same-origin"})
        assert main(["signal", str(job_id), "second", value, "--url", url]) == 0

        assert [entry.command.split()[3:5] for entry in store.audit_log()] == [["second", "JSON"], ["first", "JSON"]]
        assert SECRET not in repr(store.audit_log())


def test_a_mismatch_does_not_quote_the_tag_of_a_union() -> None:
    class Card(pydantic.BaseModel):
        kind: Literal["card"]

    class Cash(pydantic.BaseModel):
        kind: Literal["cash"]

    payment: Any = Annotated[Card | Cash, pydantic.Field(discriminator="kind")]
    with pytest.raises(rota.PayloadError, match="'kind' should be one of 'card', 'cash'") as raised:
        rota.TypedCodec(payment).decode(json.dumps({"kind": SECRET}))
    assert SECRET not in str(raised.value)
