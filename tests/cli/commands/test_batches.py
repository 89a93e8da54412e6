"""`rota batches`."""

from __future__ import annotations

import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Cli


@pytest.fixture
def batch(store: rota.Store) -> rota.Batch:
    queue = store.queue("imports")
    batch = queue.start_batch(range(4), rota.JobSpec("sum", queue="reports"), name="import-42", when="done")
    done, dead = queue.claim_batch("worker", 2)
    assert done.ack()
    assert dead.fail("no price")
    return batch


def test_list_shows_progress(cli: Cli, store: rota.Store, batch: rota.Batch) -> None:
    other = store.queue("imports").start_batch([], rota.JobSpec("sum"))

    head, newest, oldest = cli.ok("batches").out.splitlines()

    assert head.split()[:3] == ["ID", "NAME", "QUEUE"]
    assert newest.endswith(f"job {other.stats().callback} in imports")
    assert oldest.split()[:3] == [str(batch.id), "import-42", "imports"]
    assert " ".join(oldest.split()).endswith("4 2 1 blocked by dead jobs")
    assert [item["id"] for item in cli.ok("batches", "--name", "import-42", "--json").json] == [batch.id]
    assert [item["id"] for item in cli.ok("batches", "--after", str(other.id), "--json").json] == [batch.id]
    assert cli.ok("batches", "--name", "none").out == "No batches.\n"
    job = store.queue("imports").jobs("pending")[0]
    assert f"batch     {batch.id}\n" in cli.ok("show", str(job.id)).out


def test_show_estimates_the_remaining_time_only_while_jobs_run(cli: Cli, store: rota.Store, batch: rota.Batch) -> None:
    args = "batches", "show", str(batch.id)
    assert "2 of 4 jobs finished (50%)\n" in cli.ok(*args).out
    store.queue("imports").claim_one()
    assert "(50%), about " in cli.ok(*args).out
    store.queue("imports").pause()
    assert "about" not in cli.ok(*args).out

    document = cli.ok(*args, "--json").json
    assert (document["queue"], document["total"], document["dead"], document["callback"]) == ("imports", 4, 1, None)


def test_cancel_deletes_pending_jobs(cli: Cli, batch: rota.Batch) -> None:
    assert cli("batches", "cancel", str(batch.id)).code == ExitCode.USAGE

    assert cli.ok("batches", "cancel", str(batch.id), "--yes").out == (
        f"Cancelled batch {batch.id}: deleted 2 pending jobs and the callback.\n"
    )

    assert "cancelled" in cli.ok("batches", "show", str(batch.id)).out


def test_finished_batch_cannot_be_cancelled(cli: Cli, store: rota.Store) -> None:
    batch = store.queue("imports").start_batch([], rota.JobSpec("sum"))
    assert "and the callback" in cli.ok("batches", "cancel", str(batch.id), "--yes").out

    assert cli.ok("batches", "cancel", str(batch.id)).out == (
        f"Batch {batch.id} has finished, so there is nothing to cancel.\n"
    )


def test_unknown_batch(cli: Cli, batch: rota.Batch) -> None:
    result = cli("batches", "show", "99999")

    assert result.code == ExitCode.NOT_FOUND
    assert f"`rota batches list --url {cli.url}`" in result.err
