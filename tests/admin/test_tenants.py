"""What the CLI and the dashboard show of a paused store, of overrides and of the largest groups."""

from __future__ import annotations

import json

import pytest

import rota
from rota.model.rows import WorkerReport
from support.probes import samples

from .conftest import Operator, Request, mounted


@pytest.fixture
def engine() -> str:
    return "sqlite"


def command(operator: Operator, line: str) -> str:
    return " ".join(operator(Request(line, "", {})).message.split())


def test_a_paused_store_is_named_as_the_cause(store: rota.Store, cli_operator: Operator) -> None:
    """Contract: L13."""
    job_id, client = store.queue("mail").enqueue(1, group="acme"), mounted(store, lambda request, action: True)
    assert "Would pause the whole store" in command(cli_operator, "pause --all --dry-run")
    assert "or else --all" in command(cli_operator, "pause mail --all")
    assert "--wait needs --all" in command(cli_operator, "pause mail --wait")
    assert store.get_pause() is None
    assert "No job is running" in command(cli_operator, "pause --all --wait --reason backup")
    assert "add --replace" in command(cli_operator, "pause --all --until 1h")

    for line in f"explain {job_id}", "explain mail":
        assert "the whole store is paused: backup" in command(cli_operator, line)
        assert "rota resume --all" in command(cli_operator, line)
    assert "store paused: backup" in command(cli_operator, "stats")
    assert "the whole store is still paused" in command(cli_operator, "resume mail")
    for path in "/", "/queues", "/queues/detail", "/queues/groups", "/jobs", f"/jobs/{job_id}":
        text = client.text(f"/ops{path}?queue=mail").lower()
        assert "the whole store is paused" in text, path
        assert "resume queue" not in text, path
    gauges = {name: value for (name, _), value in samples(client.get("/ops/metrics").text).items()}
    assert (gauges["rota_queue_paused"], gauges["rota_queue_runnable_jobs"]) == (1, 0)

    store.queue("mail").pause()
    assert "queue 'mail' has a pause that still applies" in command(cli_operator, "resume --all")


def test_overrides_and_the_largest_groups_are_listed(store: rota.Store, cli_operator: Operator) -> None:
    """Contract: R7, Q14."""
    queue, client = store.queue("mail", max_running_per_group=2), mounted(store, lambda request, action: True)
    queue.enqueue_many([rota.JobSpec(n, group="zeta" if n else "acme") for n in range(1_201)])

    assert "Would update" in command(cli_operator, "configure mail --group idle --rate 1/s --dry-run")
    assert "not --on-dead" in command(cli_operator, "configure mail --group idle --on-dead pause")
    assert queue.overrides() == []
    assert "2 (the queue's)" in command(cli_operator, "configure mail --group idle --rate 5/m")

    assert "idle 5/m" in command(cli_operator, "configure mail")
    assert "idle – 5/m" in client.text("/ops/queues/groups?queue=mail&limits=1")
    for text in command(cli_operator, "groups mail --largest"), client.text("/ops/queues/groups?queue=mail&largest=1"):
        assert text.index("zeta") < text.index("1,200") < text.index("acme")


@pytest.mark.parametrize("engine", ["valkey"])
def test_a_refusal_names_the_older_worker(store: rota.Store, operator: Operator) -> None:
    """Contract: L13, R7."""
    about = {"host": "h", "version": "0.1.0", "process": 1, "queues": ["mail"], "concurrency": 1, "busy": 0}
    store.session.engine.monitoring.report(WorkerReport("web-1", json.dumps(about | {"running": []}), [], []))

    for request in (
        Request("pause --all", "pause", {"all": 1}),
        Request("configure mail --group a --rate 1/s", "configure", {"queue": "mail", "group": "a", "rate": "1/s"}),
    ):
        assert "worker web-1 (Rota 0.1.0) would ignore" in operator(request).message
    assert store.audit_log() == []
