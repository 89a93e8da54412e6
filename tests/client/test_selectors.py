"""`None` never selects everything in a call that deletes or changes."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable
from typing import Any

import pytest

import rota
from rota.types import Schedules, StoredTransport

OWNERS = (rota.App, rota.Store, rota.Queue, rota.Batch, rota.Result, rota.Transaction, Schedules, StoredTransport)

# Every public method of the classes above is in exactly one of these three tables.

READS = {
    "App": "by_name health",
    "Store": "as_async as_sync audit_log batch batches diagnostics get_job get_pause limits listen metric_totals "
    "metrics now outbox overview queue queues search transaction transport workers workflows",
    "Queue": "dead_letters explain failures find_key get_job groups jobs logs options overrides peek result stats "
    "steps stream watch",
    "Batch": "stats",
    "Result": "aget arecord astream awatch get record stream watch",
    "Schedules": "get list next",
}
# These add something, define an app, or take their turn at the next job. They cannot be pointed at existing data.
WITHOUT_TARGET = {
    "App": "adrain aenqueue_many around arun astart_batch bind close discover drain drain_one enqueue_many finish "
    "handler include microbatch on_dead on_enqueue on_retry on_success outbox queue resource run schedule start_batch "
    "stop task testing",
    "Store": "close log_action notify rerun",
    "Schedules": "backfill",
    "Queue": "claim_batch claim_one enqueue enqueue_many start_batch",
    "Transaction": "enqueue notify rollback savepoint",
    "StoredTransport": "claim claim_batch close publish publish_many",
}
# For each remaining method: valid values for its selectors, and the names of its other parameters.
CHANGES: dict[str, tuple[dict[str, Any], str]] = {
    "Store.configure": ({"queue": "mail", "group": "ada"}, "queue_options"),
    "Store.delete_limit": ({"name": "api"}, ""),
    "Store.erase_group": ({"group": "ada"}, ""),
    "Store.pause": ({"group": "ada"}, "reason until wait"),
    "Store.resume": ({"group": "ada"}, ""),
    "Store.set_limit": ({"name": "api"}, "max_running rate"),
    "Queue.ack_batch": ({"jobs_or_ids": [1], "worker_id": "worker"}, "tx"),
    "Queue.cancel": ({"id": 1}, ""),
    "Queue.end_wait": ({"id": 1, "name": "nap"}, ""),
    "Queue.heartbeat_batch": ({"jobs": []}, "extend"),
    "Queue.pause": ({"group": "ada"}, "reason until"),
    "Queue.purge": ({"state": "dead", "group": "ada", "where": rota.DeadLetterFilter(), "ids": [1]}, ""),
    "Queue.redrive": (
        {"ids": [1], "where": rota.DeadLetterFilter()},
        "limit rate dry_run position step value from_step force",
    ),
    "Queue.request_cancel": ({"id": 1}, "force tx"),
    "Queue.resume": ({"group": "ada"}, ""),
    "Queue.run_now": ({"id": 1}, ""),
    "Queue.signal": ({"id": 1, "name": "paid"}, "value key tx"),
    "Queue.sweep_expired": ({}, ""),
    "Queue.update": (
        {"ids": [1], "where": rota.JobFilter()},
        "payload priority run_at max_attempts move_to force dry_run",
    ),
    "Batch.cancel": ({}, ""),
    "Result.cancel": ({}, "force tx"),
    "Result.acancel": ({}, "force tx"),
    "Result.send": ({}, "signal value key tx"),
    "Result.asend": ({}, "signal value key tx"),
    "Schedules.delete": ({"name": "daily"}, "tx"),
    "Schedules.pause": ({"name": "daily"}, "reason tx"),
    "Schedules.put": ({"name": "daily"}, "when item tz missed within overlap jitter declared tx"),
    "Schedules.resume": ({"name": "daily"}, "tx"),
    "Schedules.run_now": ({"name": "daily"}, "tx"),
    "StoredTransport.ack": ({"lease": None}, "tx"),
    "StoredTransport.ack_batch": ({"leases": []}, "tx"),
    "StoredTransport.nack": ({"lease": None}, "delay tx"),
}
REQUIRED = {
    "Queue.update": {"priority": 1},
    "Queue.signal": {"value": 1},
    "Schedules.put": {"when": 60, "item": rota.JobSpec("x")},
}


def test_every_parameter_of_a_changing_call_is_a_selector_or_known_not_to_be() -> None:
    decided = {
        f"{owner}.{name}"
        for table in (READS, WITHOUT_TARGET)
        for owner, names in table.items()
        for name in names.split()
    }
    found = {
        f"{owner.__name__}.{name}": set(inspect.signature(method).parameters) - {"self"}
        for owner in OWNERS
        for name, method in inspect.getmembers(owner, inspect.isfunction)
        if not name.startswith("_") and f"{owner.__name__}.{name}" not in decided
    }

    assert found == {call: {*selectors, *others.split()} for call, (selectors, others) in CHANGES.items()}


@pytest.fixture
def snapshot(store: Any, queue: Any) -> Callable[[], object]:
    """Fill the store with something for every call to change, and return a function that reads it all."""
    queue.enqueue_many([rota.JobSpec(n, group=group) for n in range(3) for group in (None, "ada")])
    dead_ungrouped, dead_grouped, _ = queue.claim_batch("worker", 3)
    assert dead_ungrouped.fail("boom")
    assert dead_grouped.fail("boom")
    queue.enqueue("later", delay=60)
    queue.pause("grace")
    store.set_limit("api", max_running=1)
    store.schedules.put("daily", "@daily", rota.JobSpec("x"))
    return lambda: (
        queue.jobs(),
        queue.stats(),
        queue.groups(),
        queue.options(),
        store.limits(),
        store.schedules.list(),
    )


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize(("call", "selector"), [(call, name) for call, (names, _) in CHANGES.items() for name in names])
def test_none_is_refused_and_changes_nothing(
    store: Any, queue: Any, snapshot: Callable[[], object], call: str, selector: str, is_paused: bool
) -> None:
    owner, name = call.split(".")
    target = {
        "Store": store,
        "Queue": queue,
        "Schedules": store.schedules,
        "StoredTransport": store.transport("events"),
    }
    method = getattr(target[owner], name)
    if is_paused:
        queue.pause()
    before = snapshot()
    calls = [CHANGES[call][0] | {selector: None}]
    if name in ("purge", "redrive", "update"):  # All of their selectors are optional.
        calls.append({selector: None})

    for arguments in calls:
        with pytest.raises(TypeError):
            method(**arguments, **REQUIRED.get(call, {}))

    assert snapshot() == before


@pytest.mark.parametrize("field", [field.name for field in dataclasses.fields(rota.DeadLetterFilter)])
def test_a_dead_letter_filter_refuses_none(field: str) -> None:
    with pytest.raises(TypeError, match=f"{field} must not be None: .* leave it out"):
        rota.DeadLetterFilter(**{field: None})


@pytest.mark.usefixtures("snapshot")
def test_leaving_a_selector_out_selects_everything(queue: Any) -> None:
    assert queue.pause()
    assert queue.stats().paused
    assert queue.resume()
    assert queue.redrive(where=rota.DeadLetterFilter()).count == 2
    assert [job.state for job in queue.jobs("running")] == ["processing"]
    assert queue.purge("running") == 1
    assert queue.purge() == 6
