"""Editing jobs and repairing workflows in the dashboard."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import rota
import rota.web
from rota.testing import ManualClock

from .conftest import Client, visible_text

CARD = "4242-4242"


def hide_card(job: Any) -> Any:
    """Redact in place, and only for private orders."""
    if job.payload["kind"] == "private":
        job.payload["card"] = "***"
        job.payload["user"]["token"] = "***"
        job.payload.pop("pin", None)
    return job.payload


@pytest.fixture
def dead_id(store: rota.Store) -> int:
    queue = store.queue("mail")
    job_id = queue.enqueue({"kind": "private", "copies": 1, "card": CARD, "user": {"id": 1, "token": CARD}, "pin": 7})
    assert queue.claim_one().fail("broken")
    return job_id


def test_edit_and_retry_needs_both_permissions(
    store: rota.Store, make_client: Callable[..., Client], dead_id: int
) -> None:
    """Contract: Q17."""
    allowed = {"read", "update"}
    client = make_client(authorize=lambda request, action: action in allowed)
    fields = {"queue": "mail", "id": dead_id, "retry": 1, "set.copies": "20", "max_attempts": 5}
    assert client.link(f"/jobs/{dead_id}", "Edit and retry") is None
    assert client.submit("/actions/update", **fields).status_code == 403
    allowed.add("redrive")

    form = client.get(client.link(f"/jobs/{dead_id}", "Edit and retry")).text
    message = client.perform("update", **fields)

    assert re.findall(r'name="set\.(\w+)"', form) == ["kind", "copies", "card", "user", "pin"]
    assert f"Updated job {dead_id}. Requeued 1 dead job." in message
    job = store.get_job(dead_id)
    assert (job.state, job.payload["copies"], job.payload["card"], job.max_attempts) == ("pending", 20, CARD, 5)
    assert store.audit_log()[0].command == f"rota update mail {dead_id} --set copies=VALUE --max-attempts 5 --redrive"


def test_equivalent_command_asks_for_the_app_if_it_needs_the_codec(tmp_path: Path) -> None:
    class Custom(rota.JsonCodec):
        pass

    with rota.open(f"sqlite:///{tmp_path}/jobs.db", codec=Custom()) as store:
        job_id = store.queue("mail").enqueue({"copies": 1})
        client = Client(rota.web.app(store, authorize=lambda request, action: True))
        page = f"/actions/update?queue=mail&id={job_id}"

        assert "--set copies=2 --app YOUR_MODULE --expect-store" in client.text(f"{page}&set=copies=2")
        assert "--priority 2 --url" in client.text(f"{page}&priority=2")


def test_redacted_argument_is_neither_shown_nor_probed_nor_overwritten(
    store: rota.Store, make_client: Callable[..., Client], dead_id: int
) -> None:
    """Contract: Q17."""
    client = make_client(authorize=lambda request, action: True, redact=hide_card)
    before, job = store.get_job(dead_id), {"queue": "mail", "id": dead_id}
    form = client.get("/actions/update", params=job).text
    assert (re.findall(r'name="set\.(\w+)"', form), CARD in form) == (["kind", "copies"], False)

    def refusal(assignment: str) -> str:
        response = client.submit("/actions/update", set=assignment, **job)
        assert response.status_code == 400
        return re.findall(r"Nothing was changed: [^.]*", visible_text(response.text))[0]

    assert refusal(f"card={CARD}") == refusal("card=1")
    assert refusal("user.token=1") == refusal("user.nothing=1") == refusal("user={}")
    assert refusal("pin=1") == refusal("absent=1").replace("absent", "pin")
    assert "which arguments" in refusal("kind=public")
    assert store.get_job(dead_id) == before

    client.perform("update", set="copies=2", **job)
    assert store.get_job(dead_id).payload == before.payload | {"copies": 2}


def test_app_checks_the_arguments(store: rota.Store) -> None:
    """Contract: Q17."""
    app = rota.App(store)

    @app.task
    def send(copies: int) -> None: ...

    job = send.enqueue(1)
    client = Client(rota.web.app(app, authorize=lambda request, action: True))

    response = client.submit("/actions/update", queue="default", id=job.id, **{"set.copies": "many"})

    assert (response.status_code, job.record().payload) == (400, {"copies": 1})
    assert 'name="set.copies" value="many"' in response.text


def test_timeline_offers_both_repairs(store: rota.Store, client: Client, clock: ManualClock) -> None:
    """Contract: F17."""
    app, calls = rota.App(store), []

    def call(name: str) -> str:
        calls.append(name)
        if name != "render":
            raise rota.Fail("down")
        return name

    @app.task
    def flow() -> None:
        for name in ("render", "charge", "ship"):
            rota.current_job().step(name, call, name)

    job = flow.enqueue()
    for label, fields, expected in (
        ("Run again from here", {"from_step": "render"}, "repeats step 'render', step 'charge'"),
        ("Mark as done", {"step": "charge", "value": '"secret"'}, "Record step 'charge'"),
    ):
        app.drain(raises=False)
        assert expected in client.text(client.link(f"/jobs/{job.id}", label))
        client.perform("repair", queue="default", id=job.id, **fields)
    app.drain(raises=False)

    assert calls == ["render", "charge", "render", "charge", "ship"]
    assert store.audit_log()[0].command == f"rota redrive default {job.id} --step charge --value JSON"
