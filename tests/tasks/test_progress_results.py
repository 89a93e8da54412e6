"""Progress keeps a job's record, but never makes its return value a requirement. Contract: Q16."""

import threading

import pytest

import rota
from support.drain import drain


def define(app, delay, value):
    """Return an unannotated task that reports progress, is delayed once and returns a value, and its finished runs."""
    finished = []

    @app.task
    def upload():
        job = rota.current_job()
        job.progress(0.5)
        if delay == "retry" and job.attempts == 1:
            raise ConnectionError
        if delay == "sleep":
            job.sleep("cool down", 60)
        finished.append(job.id)
        return value

    return upload, finished


@pytest.mark.parametrize("middleware_acks", [False, True])
@pytest.mark.parametrize("delay", [None, "retry", "sleep"])
def test_a_value_that_cannot_be_stored_is_dropped(app, jobs, delay, middleware_acks):
    @app.around
    def acknowledge():
        yield
        if middleware_acks:
            rota.current_job().ack()

    upload, finished = define(app, delay, threading.Lock())
    result = upload.enqueue()
    drain(app, jobs.clock)

    assert (result.record().state, result.record().result, finished) == ("done", None, [result.id])


@pytest.mark.parametrize(
    ("keep_done", "value", "outcome"),
    [(3600, "url", ("done", "url")), (3600, object(), ("done", None)), (7200, object(), ("dead", None))],
    ids=["storable", "kept like progress", "kept longer"],
)
def test_a_producer_may_ask_for_the_value(app, jobs, keep_done, value, outcome):
    define(app, "retry", value)
    job_id = jobs.store.queue().enqueue({}, name="upload", keep_done=keep_done)
    drain(app, jobs.clock)

    record = jobs.store.queue().get_job(job_id)
    assert (record.state, record.result) == outcome
