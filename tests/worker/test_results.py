"""Return values: stored results, and values which show that the work was never done."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

import rota
from rota.testing import ManualClock
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import MEMORY, HandlerApp, as_style, counts, record
from worker import results


@dataclass
class Order:
    number: int


class Detached:
    """A row whose database connection is closed."""

    def __repr__(self) -> str:
        raise LookupError("no connection")


@pytest.mark.parametrize(
    ("result", "kept", "refused"),
    [
        ({"pages": 3}, {"pages": 3}, None),
        (None, None, None),
        ({"pages": {3}}, None, "dict"),
        (Detached(), None, "Detached"),
    ],
    ids=["dict", "None", "set", "row"],
)
def test_unstorable_result_is_dead_lettered_if_it_is_to_be_kept(
    manual_store: rota.Store, style: str, result: Any, kept: Any, refused: str | None
) -> None:
    """Contract: K12."""
    worker, queue = HandlerApp(manual_store), manual_store.queue("q", keep_done=60)
    worker.handles("q")(as_style(style, lambda payload: result))
    job_id, _ = queue.enqueue(5), queue.enqueue(6, keep_done=0)
    assert worker.drain() == 2
    worker.close()
    job = record(queue, job_id)
    assert queue.jobs() == [job]
    assert (job.state, job.result, job.attempts) == ("dead" if refused else "done", kept, 1)
    assert refused is None or f"its result, a {refused}, cannot be stored" in (job.last_error or "")


def test_get_explains_a_result_that_is_too_large(store: rota.Store) -> None:
    """Contract: K12."""
    app = rota.App(store)

    @app.task
    def report() -> str | None:
        return "x" * 1_200_000

    result = report.enqueue()
    app.run(burst=True)
    with pytest.raises(rota.JobDead, match="over 1048576 bytes, but max_payload_bytes is"):
        result.get(wait=0)


def test_task_cannot_wait_for_its_own_queue(store: rota.Store, running: Any, style: str) -> None:
    """Contract: K12."""
    app = rota.App(store)
    app.queue("other")

    @app.task
    def child() -> int:
        return 7

    def wait(queue: str, job_id: int) -> int:
        return child.using(queue=queue).get_result(job_id).get(wait=WAIT_TIMEOUT)

    async def await_(queue: str, job_id: int) -> int:
        return await child.using(queue=queue).get_result(job_id).aget(wait=WAIT_TIMEOUT)

    parent = app.task(wait if style == "sync" else await_)
    running(app)
    finished = child.enqueue()
    finished.get(wait=WAIT_TIMEOUT)
    assert parent.enqueue("default", finished.id).get(wait=WAIT_TIMEOUT) == 7
    assert parent.enqueue("other", child.using(queue="other", delay=0.3).enqueue().id).get(wait=WAIT_TIMEOUT) == 7
    with pytest.raises(rota.JobDead, match="gather") as caught:
        parent.enqueue("default", child.using(delay=FOREVER).enqueue().id).get(wait=WAIT_TIMEOUT)
    assert caught.value.record.attempts == 1


@pytest.mark.parametrize("result", [{"pages": 3}, Order(7), [1, "two"], "done", None])
def test_typed_codec_does_not_constrain_results(manual_store: rota.Store, result: Any) -> None:
    codec = rota.TypedCodec(Order)
    worker, queue = HandlerApp(manual_store), manual_store.queue("q", keep_done=60, codec=codec)
    worker.handles("q", codec=codec)(lambda job: result)
    by_worker, by_hand = queue.enqueue_many([Order(5), Order(6)])
    assert worker.drain_one()
    job = queue.claim_one()
    assert job is not None
    assert job.ack(result)
    assert [record(queue, job_id).result for job_id in (by_worker, by_hand)] == [result, result]


def test_undecodable_payload_is_dead_lettered_after_a_day(manual_store: rota.Store, clock: ManualClock) -> None:
    """Contract: K10."""

    class Fragile:
        def encode(self, value: Any) -> str:
            return str(value)

        def decode(self, text: str) -> Any:
            if text == "2":
                raise ValueError("what is a 2?")
            return int(text)

    worker, seen = HandlerApp(manual_store), list[Any]()
    worker.handles("q", codec=Fragile())(seen.append)
    queue = manual_store.queue("q", codec=Fragile())
    queue.enqueue_many([1, 2, 3])
    assert worker.drain() == 3
    assert (seen, queue.dead_letters()) == ([1, 3], [])
    clock.advance(86_401)
    assert worker.drain() == 1
    (dead,) = queue.dead_letters()
    assert (dead.reason, dead.attempts) == ("failed", 1)
    assert "what is a 2?" in (dead.last_error or "")


@pytest.mark.parametrize("age", [0, 2 * 86_400])
def test_codec_outage_is_retried(url: str, clock: ManualClock, age: int) -> None:
    errors = [ConnectionError("the bucket is unreachable")]

    class Remote(rota.JsonCodec):
        def decode(self, text: str) -> Any:
            if errors:
                raise errors.pop()
            return super().decode(text)

    with rota.open(url, clock=clock, codec=Remote()) as store:
        app = rota.App(store)
        result = app.task(name="read", keep_done=60)(lambda: "read").using(delay=age).enqueue()
        for seconds in (age, 60):
            clock.advance(seconds)
            app.drain(raises=False)

        assert (errors, result.get(wait=0)) == ([], "read")


@MEMORY
@pytest.mark.parametrize("what", results.MESSAGES)
class TestUnfinishedWork:
    """An ack would lose the job. There must be no "never awaited" warning either."""

    def check(self, queue: rota.Queue) -> None:
        (dead,) = queue.dead_letters()
        assert results.MESSAGES[dead.name or ""] in (dead.last_error or "")

    @pytest.mark.parametrize("mode", ["step", "run"])
    def test_job_fails(self, store: rota.Store, running: Any, style: str, what: str, mode: str) -> None:
        worker, queue = HandlerApp(store), store.queue("q", max_attempts=1)
        function = results.FUNCTIONS[what]
        worker.handles("q")(as_style(style, function))
        queue.enqueue("payload", name=what)
        if mode == "step":
            assert worker.drain_one()
            worker.close()
        else:
            running(worker)
            until(lambda: counts(worker) == {"failed" if what in results.NOT_RETRIED else "retried": 1})
        self.check(queue)


@pytest.mark.parametrize("iterator", [(n for n in [1]), map(str, [1]), filter(None, [1])], ids=["gen", "map", "filter"])
def test_returning_a_lazy_iterator_does_not_repeat_the_work(style: str, iterator: Any) -> None:
    """Contract: K12."""
    app, sent = rota.App("memory://"), []

    def send(mail: str) -> Any:
        sent.append(mail)
        return iterator if mail == "report" else list(iterator)

    task = app.task(as_style(style, send), name="send", backoff=0, keep_done=60)
    with app.testing():
        result = task.enqueue("report")
        app.drain(raises=False)
        assert sent == ["report"]
        with pytest.raises(rota.JobDead, match="collect its items in a list"):
            result.get(wait=0)

        result = task.enqueue("as advised")
        app.drain()
        assert isinstance(result.get(wait=0), list)


def test_returning_a_running_asyncio_task_succeeds(manual_store: rota.Store) -> None:
    worker = HandlerApp(manual_store)

    @worker.handles("q")
    async def handle(payload: Any) -> Any:
        return asyncio.ensure_future(asyncio.sleep(0))

    manual_store.queue("q").enqueue(1)
    assert worker.drain_one()
    assert counts(worker) == {"acked": 1}
    worker.close()


def test_returning_an_enqueue_result_succeeds(manual_store: rota.Store) -> None:
    app = rota.App(manual_store)

    @app.task
    def mail() -> None: ...

    @app.task
    def order() -> Any:
        return mail.enqueue()

    order.enqueue()
    assert app.drain(raises=False) == 2
    assert manual_store.queue().stats().pending == 0


@pytest.mark.parametrize("kind", ["task", "argument"])
def test_old_worker_leaves_a_new_job_to_the_new_worker(manual_store: rota.Store, clock: ManualClock, kind: str) -> None:
    """Contract: K10."""
    old, new = rota.App(manual_store), rota.App(manual_store)

    @old.task(name="mail" if kind == "argument" else "other")
    def old_mail(to: str) -> str:
        return to

    @new.task(name="mail")
    def mail(to: str, lang: str = "en") -> str:
        return f"{to} in {lang}"

    result = mail.enqueue("ada", lang="cs")
    for _ in range(10):
        assert old.drain(raises=False) == 1
        clock.advance(60)
    new.drain()
    assert result.get(wait=0) == "ada in cs"
