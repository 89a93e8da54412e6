"""``rota batches`` and ``rota batch``."""

from __future__ import annotations

import pytest

import rota
from rota.cli import exits
from rota.cli.batches import progress_text

from .conftest import Cli


@pytest.fixture
def batch(store: rota.Store) -> rota.Batch:
    """Four jobs, of which two have ended."""
    queue = store.queue("imports")
    batch = queue.enqueue_batch(range(4), rota.JobSpec("sum", queue="reports"), name="import-42", when="done")
    done, dead = queue.claim_batch("worker", 2)
    assert done.ack()
    assert dead.fail("no price")
    return batch


def test_batches_shows_how_far_they_are(cli: Cli, store: rota.Store, batch: rota.Batch) -> None:
    other = store.queue("imports").enqueue_batch([], rota.JobSpec("sum"))

    head, newest, oldest = cli.ok("batches").out.splitlines()

    assert head.split()[:3] == ["ID", "NAME", "QUEUE"]
    assert newest.endswith(f"job {other.stats().callback} of imports")
    assert oldest.split()[:3] == [str(batch.id), "import-42", "imports"]
    assert oldest.split()[-5:] == ["4", "2", "1", "1", "waits"]
    assert [one["id"] for one in cli.ok("batches", "--name", "import-42", "--json").json] == [batch.id]
    assert [one["id"] for one in cli.ok("batches", "--before", str(other.id), "--json").json] == [batch.id]
    assert cli.ok("batches", "--name", "none").out == "(no batches)\n"
    job = store.queue("imports").jobs("pending")[0]
    assert f"batch     {batch.id}\n" in cli.ok("show", str(job.id)).out


def test_batch_shows_one_and_what_it_waits_for(cli: Cli, store: rota.Store, batch: rota.Batch) -> None:
    shown = cli.ok("batch", str(batch.id)).out
    assert "2 of 4 jobs ended (50 %), about" in shown
    for job in store.queue("imports").claim_batch("worker", 2):
        assert job.ack()

    shown = cli.ok("batch", str(batch.id)).out

    assert "4 of 4 jobs ended\n" in shown
    assert "waits for dead jobs" in shown
    assert "`rota dead imports`" in shown
    document = cli.ok("batch", str(batch.id), "--json").json
    assert (document["queue"], document["total"], document["dead"], document["callback"]) == ("imports", 4, 1, None)


def test_batch_cancels_what_still_waits(cli: Cli, batch: rota.Batch) -> None:
    assert cli("batch", str(batch.id), "--cancel").code == exits.USAGE

    assert cli.ok("batch", str(batch.id), "--cancel", "--yes").out == (
        f"deleted 2 pending jobs of batch {batch.id}, and its callback\n"
    )

    assert "cancelled" in cli.ok("batch", str(batch.id)).out


def test_a_batch_that_has_ended_cannot_be_cancelled(cli: Cli, store: rota.Store) -> None:
    batch = store.queue("imports").enqueue_batch([], rota.JobSpec("sum"))
    assert "and its callback" in cli.ok("batch", str(batch.id), "--cancel", "--yes").out

    assert cli.ok("batch", str(batch.id), "--cancel").out == (
        f"batch {batch.id} has ended, so there is nothing to cancel\n"
    )


def test_an_unknown_batch_is_an_error(cli: Cli, batch: rota.Batch) -> None:
    result = cli("batch", "99999")

    assert result.code == exits.NOT_FOUND
    assert "`rota batches`" in result.err


def test_progress_estimates_how_long_the_rest_takes() -> None:
    def text(total: int, open: int) -> str:
        return progress_text(rota.BatchStats(total, open, 0, total - open, "settled", 1000, None, None, "q"), 1060)

    assert text(0, 0) == "0 of 0 jobs ended"
    assert text(1, 1) == "0 of 1 job ended (0 %)"
    assert text(1000, 250) == "750 of 1000 jobs ended (75 %), about 20s left"
