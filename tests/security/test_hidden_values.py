"""Rota's own messages and digests do not store the values that a codec encrypts."""

from __future__ import annotations

import functools
import json
import re
import sqlite3
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated, Any, Literal

import pydantic
import pytest
from cryptography.fernet import Fernet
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


class Encrypted:
    def __init__(self) -> None:
        self._fernet = Fernet(Fernet.generate_key())

    def encode(self, value: Any) -> str:
        return self._fernet.encrypt(json.dumps(value).encode()).decode()

    def decode(self, text: str) -> Any:
        return json.loads(self._fernet.decrypt(text) if text.startswith("gAAAA") else text)


def define_workflow(app: rota.App, cards: list[str]) -> Any:
    """Return a workflow that passes the cards to steps and children, and then sleeps for a minute."""
    charge = app.task(lambda card: None, name="charge")

    @app.task(max_attempts=1)
    def pay() -> str:
        job = rota.current_job()
        job.step("check", len, cards[0])
        job.parallel({"fail": functools.partial(int, cards[0])}, errors="return")
        job.gather("charges", [charge.item(card) for card in cards])
        job.sleep("settle", 60)
        return "paid"

    return pay


def test_readable_checkpoints_do_not_depend_on_arguments(tmp_path: Path) -> None:
    """Contract: F4, F9."""

    def readable(card: str) -> list[tuple[str, str]]:
        with closing(rota.App(f"sqlite:///{tmp_path}/{card}.db", codec=Encrypted(), clock=ManualClock())) as app:
            define_workflow(app, [card, "other"]).enqueue()
            app.drain()
        with closing(sqlite3.connect(tmp_path / f"{card}.db")) as database:
            rows = database.execute("SELECT name, value FROM rota_checkpoints ORDER BY name").fetchall()
        return [(name, re.sub(r"gAAAA[\w=-]+", "", value).replace(card, "")) for name, value in rows]

    first = readable(SECRET)
    assert {"step:check", "failed:step:fail", "children:charges"} <= dict(first).keys()
    assert first == readable("5500-0000")


@pytest.mark.parametrize("is_changed", [False, True])
@pytest.mark.parametrize("began_in_clear", [False, True])
def test_gather_compares_its_items_under_a_codec(tmp_path: Path, began_in_clear: bool, is_changed: bool) -> None:
    """Contract: F9."""
    url, clock, codec, cards = f"sqlite:///{tmp_path}/jobs.db", ManualClock(), Encrypted(), [SECRET, "other"]
    with closing(rota.App(url, codec=None if began_in_clear else codec, clock=clock)) as app:
        pay = define_workflow(app, cards)
        job_id = pay.enqueue().id
        app.drain()

    if is_changed:
        cards.reverse()
    clock.advance(60)
    with closing(app.bind(url, codec=codec, clock=clock)):
        app.drain(raises=False)
        record = pay.get_result(job_id).record()
    assert "different items" in record.last_error if is_changed else record.result == "paid"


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
    for _ in range(2):  # A payload that does not fit first waits for a deployment.
        app.drain(raises=False)
        clock.advance(2 * 86_400)

    errors = [job.last_error or "" for job in queue.dead_letters()]
    app.close()
    assert len(errors) == 7
    assert not [error for error in errors if SECRET in error or "AttributeError" in error]


def test_the_audit_log_omits_signal_values(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/jobs.db"
    with rota.open(url) as store:
        job_id, value = store.queue("default").enqueue({}), json.dumps(SECRET)
        client = TestClient(rota.web.app(store, authorize=lambda request, action: True))
        form = {"queue": "default", "id": str(job_id), "name": "first", "value": value, "early": "1"}
        client.post("/actions/signal", data=form, headers={"Sec-Fetch-Site": "same-origin"})
        assert main(["signal", str(job_id), "second", value, "--early", "--url", url]) == 0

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
