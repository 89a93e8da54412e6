"""`rota update`, and the options of `rota redrive` that repair a workflow."""

from __future__ import annotations

import importlib
import logging
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.cli import main
from support.cli import Cli, Result
from support.envelopes import envelope
from support.wait import until
from support.workers import WorkerThread

APP = """
import base64, dataclasses, json, rota

class Sealed:
    def encode(self, obj):
        return json.dumps({{"sealed": base64.b64encode(json.dumps(obj).encode()).decode()}})

    def decode(self, text):
        return json.loads(base64.b64decode(json.loads(text)["sealed"]))

@dataclasses.dataclass
class Address:
    zip: str

app = rota.App({url!r}, codec=Sealed() if {is_sealed} else None)
app.queue('lanes', ordered=True)
runs = []

@app.task(name="charge", queue="mail")
async def charge(order: int, currency: str, to: Address | None = None, copies: int = 1) -> None:
    if currency != "EUR":
        raise rota.Fail("unknown currency")
    runs.append((rota.current_job().id, order))

@app.task(name="flow", queue="mail", keep_done=60)
def flow() -> str:
    return rota.current_job().step("pay", fail)

@app.task(name="trip", queue="mail")
def trip(city: str) -> None:
    rota.current_job().step("book", str, city)
    rota.current_job().receive(rota.Signal("code", str), timeout=3600)

def fail():
    raise rota.Fail("declined")
"""


@pytest.fixture
def make_shop(url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., Any]]:
    """Import an app, which commands then find as `--app tills`."""

    def make(*, is_sealed: bool = False) -> Any:
        (tmp_path / "tills.py").write_text(APP.format(url=url, is_sealed=is_sealed))
        monkeypatch.syspath_prepend(tmp_path)
        return importlib.import_module("tills")

    yield make
    if module := sys.modules.pop("tills", None):
        module.app.close()


@pytest.fixture
def with_app(capsys: pytest.CaptureFixture[str]) -> Callable[[str], Result]:
    return lambda line: Result(main([*line.split(), "--app", "tills"]), *capsys.readouterr())


def test_app_checks_new_arguments_as_an_enqueue_does(make_shop: Any, with_app: Any, store: rota.Store) -> None:
    """Contract: Q17."""
    shop = make_shop()
    job = shop.charge.enqueue(7, "EURO", shop.Address("01234"))
    before = job.record()

    for assignment in "order=seven", 'order="7"', "order=true", "order=null", "curency=EUR", "to.zap=1", "to=5":
        result = with_app(f"update {job.id} --set {assignment} --priority 5")
        assert (result.code, "charge" in result.err, job.record()) == (2, True, before), assignment
    assert with_app(f"update {job.id} --set currency=EUR --set to.zip=54321 --set copies=2").code == 0

    arguments = job.record().payload
    assert (arguments["currency"], arguments["to"], arguments["copies"]) == ("EUR", {"zip": "54321"}, 2)
    (entry,) = store.audit_log()
    assert entry.command == f"rota update {job.id} --set currency=VALUE --set to.zip=VALUE --set copies=VALUE"
    assert (entry.ids, entry.outcome) == ([job.id], f"Updated job {job.id}.")


def test_encrypted_payload_never_gets_plain_text(make_shop: Any, with_app: Any, cli: Cli, store: rota.Store) -> None:
    """Contract: Q17."""
    job = make_shop(is_sealed=True).charge.enqueue(7, "EURO")
    stored = store.get_job(job.id)

    for line in f"update {job.id} --set currency=EUR", f"update {job.id} --set sealed=EUR", "jobs --arg order=7":
        result = cli(*line.split())
        assert (result.code != 0, "--app" in result.err) == (True, True), line
    assert store.get_job(job.id) == stored
    assert with_app(f"update {job.id} --set currency=EUR").code == 0

    assert job.record().payload == {"order": 7, "currency": "EUR"}
    assert list(store.get_job(job.id).payload) == ["sealed"]


def test_signal_is_never_stored_as_plain_text(make_shop: Any, with_app: Any, cli: Cli) -> None:
    """Contract: P3."""
    shop = make_shop(is_sealed=True)
    job = shop.trip.enqueue("Rome")

    result = cli("signal", str(job.id), "code", '"secret"', "--early", "--force")

    assert (result.code, "--app" in result.err) == (2, True)
    assert with_app(f'signal {job.id} code "secret" --early').code == 0


def test_set_asks_about_a_workflow_that_has_finished_work(make_shop: Any, cli: Cli) -> None:
    """Contract: Q17."""
    shop = make_shop()
    started = shop.trip.enqueue("Rom")
    shop.app.drain()
    waiting = shop.trip.enqueue("Rom")

    def cities() -> list[str]:
        return [job.record().payload["city"] for job in (started, waiting)]

    single = cli("update", str(started.id), "--set", "city=Rome", "--yes")
    assert (single.code, "finished steps" in single.err, "--force" in single.err) == (2, True, True)
    assert "add --force" in cli.ok("update", "mail", "--set", "city=Rome", "--dry-run").out
    bulk = cli.ok("update", "mail", "--set", "city=Rome", "--yes")
    assert (f"Skipped job {started.id} (a workflow" in bulk.out, "--force" in bulk.err) == (True, True)
    assert cli("update", str(started.id), str(waiting.id), "--set", "city=Rome").code != 0
    assert cities() == ["Rom", "Rome"]

    cli.ok("update", "mail", "--set", "city=Oslo", "--yes", "--force")
    assert cities() == ["Oslo", "Oslo"]
    cli.ok("update", str(started.id), "--priority", "1")


def test_holder_of_a_key_moves_by_force_or_to_its_tasks_queue(make_shop: Any, with_app: Any, cli: Cli) -> None:
    """Contract: Q18."""
    job = make_shop().charge.using(unique_key="k").enqueue(7, "EUR")

    for line in f"update {job.id} --move-to bulk --yes", "update mail --move-to bulk --yes":
        result = with_app(line)
        assert (result.code != 0, "--force" in result.err, job.record().queue) == (True, True, "mail")
    cli.ok("update", "mail", "--move-to", "bulk", "--yes", "--force")
    assert cli("update", str(job.id), "--move-to", "mail").code == 2

    assert with_app("update bulk --move-to mail --yes").out == "Moved 1 job to queue 'mail'.\n"


def test_redrive_retries_the_dead_jobs_that_it_has_changed(cli: Cli, store: rota.Store) -> None:
    """Contract: Q17."""
    queue = store.queue("mail")
    first, second, pending = queue.enqueue_many([{"n": 1}] * 3)
    for job in queue.claim_batch("worker", 2):
        job.fail("broken")

    named = cli.ok("update", "mail", str(first), "--set", "n=2", "--redrive")
    cli.ok("update", "mail", "--set", "n=3", "--redrive", "--yes")

    assert named.out == f"Updated job {first}. Requeued 1 dead job.\n"
    assert {job.id: job.payload["n"] for job in queue.jobs("pending")} == {first: 2, second: 3, pending: 1}
    assert cli("update", str(pending), "--set", "n=4", "--redrive").code != 0


def test_one_unreadable_payload_stops_the_whole_change(cli: Cli, store: rota.Store) -> None:
    """Contract: Q17."""
    queue = store.queue("mail")
    queue.enqueue_many([{"body": 1}, envelope(), {"body": 1}])
    before = queue.jobs()

    result = cli("update", "mail", "--set", "body=2", "--yes")

    assert (result.code, "Celery message" in result.err, queue.jobs()) == (2, True, before)
    assert "--app" not in result.err + cli("jobs", "--arg", "body=1").err  # No codec would help.
    assert cli.ok("update", "mail", "--priority", "1", "--yes", "--json").json["count"] == 3


def test_move_names_what_it_leaves(cli: Cli, store: rota.Store) -> None:
    """Contract: Q18."""
    queue = store.queue("mail", ordered=True)
    ids = queue.enqueue_many([rota.JobSpec({"n": n}, group=group) for n, group in ((1, "a"), (2, "a"), (1, "b"))])
    store.queue("bulk", ordered=True).pause()
    command = "update", "--arg", "n=1", "--move-to", "bulk"
    left = f"job {ids[0]} (part of an ordered group, of which other jobs would stay)"

    assert "add --yes" in cli(*command).err
    assert f"This leaves out {left}" in cli.ok(*command, "--dry-run").out
    assert cli.ok(*command, "--yes").out == f"Moved 1 job to queue 'bulk'. Skipped {left}.\n"

    assert [job.id for job in store.queue("bulk").jobs()] == ids[2:]
    assert cli(*command, "--yes").code != 0


def test_move_waits_for_a_queue_to_become_ordered(make_shop: Any, with_app: Any) -> None:
    job = make_shop().charge.enqueue(7, "EUR")

    result = with_app(f"update {job.id} --move-to lanes")

    assert (result.code, "start a worker" in result.err, job.record().queue) == (2, True, "mail")


@pytest.mark.parametrize(
    "line",
    [
        "update --priority 1",
        "update 1",
        "update 1 --move-to bulk --redrive",
        "update mail --state pending --priority 1 --redrive",
        "update mail --state done --priority 1",
        "update 1 --name send --priority 1",
        "redrive 1 --step pay",
        "redrive 1 --value 1",
        "redrive 1 2 --from-step pay",
        "redrive --all --from-step pay",
        "redrive 1 --step pay --value 1 --from-step pay",
    ],
)
def test_incomplete_command_is_a_usage_error(cli: Cli, line: str) -> None:
    result = cli(*line.split())

    assert (result.code, "--help" in result.err) == (2, True)


def test_plan_for_an_id_does_not_claim_to_cover_every_queue(cli: Cli, store: rota.Store) -> None:
    job_id = store.queue("mail").enqueue({}, delay=60)

    for line, summary in ("update --priority 1", "update {}"), ("purge", "delete {}"), ("run-now", "make {} ready"):
        assert cli.ok(*line.split(), str(job_id), "--dry-run").out.startswith(
            f"Would {summary.format(f'job {job_id}')}."
        )


def test_step_done_by_hand_is_encoded_and_not_audited(
    make_shop: Any, with_app: Any, cli: Cli, store: rota.Store
) -> None:
    """Contract: F17."""
    shop = make_shop(is_sealed=True)
    job = shop.flow.enqueue()
    shop.app.drain(raises=False)

    assert "--app" in cli("redrive", str(job.id), "--step", "pay", "--value", '"ch_1"').err
    assert "must be JSON" in with_app(f"redrive {job.id} --step pay --value ch_1").err
    assert "Would record step 'pay'" in with_app(f"redrive {job.id} --step pay --value 1 --dry-run").out
    assert with_app(f'redrive {job.id} --step pay --value "ch_1"').code == 0

    assert list(store.queue("mail").steps(job.id)[0].value) == ["sealed"]
    assert [entry.command for entry in store.audit_log()] == [f"rota redrive {job.id} --step pay --value JSON"]
    shop.app.drain()
    assert job.get(0) == "ch_1"


@pytest.mark.long
@pytest.mark.parametrize("url", ["sqlite", "postgresql", "valkey"], indirect=True)
def test_bad_deployment_is_repaired_by_three_commands(
    make_shop: Any, with_app: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """The bad jobs fill more than two chunks of a bulk command. Contract: D3, Q17."""
    shop, total, bad = make_shop(), 12_500, 2_500
    caplog.set_level(logging.CRITICAL, "rota")
    queue = shop.app.store.queue("mail")
    payloads = ({"order": order, "currency": "EUR" if order % 5 else "EURO"} for order in range(total))
    ids = queue.enqueue_many(rota.JobSpec(payload, name="charge") for payload in payloads)
    worker = WorkerThread(shop.app, concurrency=500)
    try:
        until(lambda: len(shop.runs) == total - bad and queue.stats().dead == bad, timeout=300)

        found = with_app("jobs mail --arg currency=EURO --limit 50000 --json")
        corrected = with_app("update mail --arg currency=EURO --set currency=EUR --yes --json")
        redriven = with_app("redrive mail --all --yes --json")

        assert sorted(job["id"] for job in found.json) == corrected.json["ids"] == redriven.json["ids"] == ids[::5]
        until(lambda: len(shop.runs) >= total and not queue.jobs(limit=1), timeout=300)
    finally:
        worker.stop()
    assert sorted(shop.runs) == list(zip(ids, range(total), strict=True))
