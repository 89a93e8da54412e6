"""A typed name with a stray space never creates a double of a queue or group."""

from __future__ import annotations

import pytest

import rota
from rota.cli import main
from web.conftest import Client


@pytest.fixture
def engine() -> str:
    return "sqlite"


@pytest.mark.parametrize("pad", ["{} ", " {}", "{}\N{NO-BREAK SPACE}", "{}\N{ZERO WIDTH SPACE}"])
@pytest.mark.parametrize(
    "line",
    [
        "update 1 --move-to PADDED",
        "enqueue PADDED {}",
        "enqueue mail {} --group PADDED",
        "pause mail --group PADDED",
        "pause --group PADDED",
        "configure PADDED --create --max-running 1",
        "configure mail --group PADDED --max-running 1",
        "limit PADDED --max-running 1",
    ],
)
def test_command_refuses_a_new_padded_name(
    url: str, store: rota.Store, capsys: pytest.CaptureFixture[str], line: str, pad: str
) -> None:
    queue = store.queue("mail")
    queue.enqueue({})
    queue.pause()

    code = main([*(word.replace("PADDED", pad.format("bulk")) for word in line.split()), "--url", url])

    assert (code, "starts or ends with a space" in capsys.readouterr().err) == (2, True)
    assert (store.queues(), len(queue.jobs()), store.audit_log()) == (["mail"], 1, [])


@pytest.mark.parametrize(
    ("action", "fields"),
    [
        ("update", {"id": 1, "move_to": "bulk "}),
        ("pause", {"group": "acme "}),
        ("pause", {"queue": "mail "}),
        ("configure", {"group": "acme ", "max_running": 1}),
    ],
)
def test_form_refuses_a_new_padded_name(store: rota.Store, action: str, fields: dict[str, object]) -> None:
    store.queue("mail").enqueue({})
    client = Client(rota.web.app(store, authorize=lambda request, action: True))

    response = client.submit(f"/actions/{action}", **{"queue": "mail"} | fields)

    assert (response.status_code, "starts or ends with a space" in response.text) == (400, True)
    assert store.audit_log() == []


def test_padded_name_that_a_program_uses_can_be_reached(url: str, store: rota.Store) -> None:
    job_id = store.queue("mail").enqueue({}, group="acme ")
    store.queue("bulk ").enqueue({})

    assert main(["pause", "--group", "acme ", "--url", url]) == 0
    assert main(["update", str(job_id), "--move-to", "bulk ", "--url", url]) == 0
    assert store.get_job(job_id).queue == "bulk "
