"""The filters of the job list, and the actions on everything that they match."""

from __future__ import annotations

import html
from dataclasses import dataclass
from typing import Any

import pytest

import rota
import rota.web
from support.envelopes import envelope

from .conftest import Client


@dataclass
class User:
    role: str = "guest"


@pytest.mark.parametrize("queue", ["mail", ""])
@pytest.mark.parametrize(
    ("filters", "message"),
    [
        ({"arg": "order"}, "argument, expected NAME=VALUE"),
        ({"header": "order"}, "header, expected NAME=VALUE"),
        ({"arg": ["a=1", "a=2"]}, "each arg can be given only once"),
        ({"from": "yesterday"}, "from must be a time"),
        ({"key": "k" * 300}, "key must have at most 255 characters"),
        ({"group": "a\tb"}, "group must not contain control characters"),
        ({"arg": "order=7"}, "Celery message"),
    ],
)
def test_invalid_filter_returns_the_form(
    store: rota.Store, client: Client, queue: str, filters: dict[str, Any], message: str
) -> None:
    store.queue("mail").enqueue(envelope())
    store.queue("other").enqueue({})

    response = client.get("/jobs", params={"queue": queue, "state": "pending", **filters})

    assert (response.status_code, message in response.text) == (400, True)
    assert 'name="state" value="pending"' in response.text
    for name, given in filters.items():
        for value in given if isinstance(given, list) else [given]:
            assert f'name="{name}" value="{html.escape(value)}"' in response.text
    assert "/actions/" not in response.text


def test_group_alone_is_a_filter(store: rota.Store, client: Client) -> None:
    queue = store.queue("mail")
    ids = queue.enqueue_many([rota.JobSpec({}, group=group) for group in ("acme", "globex")])
    for job in queue.claim_batch("worker", 2):
        job.fail("broken")
    page = "/jobs?queue=mail&group=acme&state="

    client.save(client.get(client.link(f"{page}dead", "Retry matching")))
    client.save(client.get(client.link(f"{page}pending", "Edit matching")), priority=5)

    assert [(job.state, job.priority) for job in map(queue.get_job, ids)] == [("pending", 5), ("dead", 0)]
    assert client.link(f"{page}pending", "Cancel matching")


def test_dashboard_without_the_task_says_what_an_argument_skips(store: rota.Store, client: Client) -> None:
    """Contract: Q19."""
    store.queue("mail").enqueue({"currency": "EUR"}, name="send")
    job_id = store.queue("mail").enqueue({}, name="send")
    page = "/jobs?queue=mail&state=pending&arg=currency=EUR"

    for url in page, client.link(page, "Cancel matching"):
        assert f"leaves out the jobs that lack 'currency', such as job {job_id}" in client.text(url)


def test_argument_matches_a_default_unless_it_is_redacted(store: rota.Store) -> None:
    """Contract: Q19."""
    app = rota.App(store)

    @app.task
    def send(user: User, currency: str = "EUR", pin: int = 0, **extra: str) -> None: ...

    ids = [send.enqueue(User()).id, send.enqueue(User("admin"), "USD", 7, token="secret").id]

    def find(assignment: str, **options: Any) -> list[int]:
        client = Client(rota.web.app(app, authorize=lambda request, action: True, **options))
        return client.job_ids(f"/jobs?arg={assignment}")

    def hide(job: Any) -> Any:
        return job.payload | {"user": {}, "pin": 1, "extra": {}}

    assert [find("currency=EUR"), find("pin=0"), find("token=secret")] == [ids[:1], ids[:1], ids[1:]]
    assert [find(each, redact=hide) for each in ("currency=EUR", "pin=0", "token=secret")] == [ids[:1], [], []]
    assert find("user.role=guest", redact=hide) == []
