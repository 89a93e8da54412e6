"""A real worker records the wait of a job that does not fit, even if a child process finds that out."""

import pytest

from .mismatch_app import app


@pytest.mark.long
@pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])
def test_arguments_wait_for_a_day_and_a_signal_for_longer(url):
    with app.testing(url) as jobs:
        queue = jobs.store.queue()
        ids = queue.enqueue({"account": "one"}, name="sync"), queue.enqueue({}, name="order")
        assert queue.signal(ids[1], "payment", "payment-1")
        jobs.clock.advance(7 * 86_400)

        app.run(burst=True, signals=False)

        for job_id, subject in zip(ids, ["arguments", "signal 'payment'"], strict=True):
            assert subject in queue.explain(job_id).reason
            assert (queue.explain(job_id).since, queue.get_job(job_id).attempts) == (jobs.clock.now(), 0)
        jobs.clock.advance(86_401)
        app.run(burst=True, signals=False)
        assert [queue.get_job(job_id).state for job_id in ids] == ["dead", "pending"]
