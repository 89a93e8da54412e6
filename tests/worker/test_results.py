"""Return values: stored results, and values which show that the work was never done."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

import rota
from support.wait import until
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
    ("result", "kept", "dropped"),
    [
        ({"pages": 3}, {"pages": 3}, None),
        (None, None, None),
        ({"pages": {3}}, None, "dict"),
        (Detached(), None, "Detached"),
    ],
    ids=["dict", "None", "set", "row"],
)
def test_unstorable_result_is_dropped_and_the_job_succeeds(
    manual_store: rota.Store, style: str, result: Any, kept: Any, dropped: str | None, caplog: pytest.LogCaptureFixture
) -> None:
    worker, queue = HandlerApp(manual_store), manual_store.queue("q", keep_done=60)
    worker.handles("q")(as_style(style, lambda payload: result))
    job_id = queue.enqueue(5)
    assert worker.drain() == 1
    worker.close()
    job = record(queue, job_id)
    assert (job.state, job.result) == ("done", kept)
    logged = [(log.__dict__["returned"], log.__dict__["job_id"]) for log in caplog.records if "returned" in vars(log)]
    assert logged == ([] if dropped is None else [(dropped, job_id)])


@pytest.mark.parametrize("result", [{"pages": 3}, Order(7), [1, "two"], "done", None])
def test_typed_codec_does_not_constrain_results(manual_store: rota.Store, result: Any) -> None:
    codec = rota.TypedCodec(Order)
    worker, queue = HandlerApp(manual_store), manual_store.queue("q", keep_done=60, codec=codec)
    worker.handles("q", codec=codec)(lambda job: result)
    by_worker, by_hand = queue.enqueue_many([Order(5), Order(6)])
    assert worker.step()
    job = queue.claim_one()
    assert job is not None
    assert job.ack(result)
    assert [record(queue, job_id).result for job_id in (by_worker, by_hand)] == [result, result]


def test_undecodable_payload_is_dead_lettered(manual_store: rota.Store) -> None:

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
    assert seen == [1, 3]
    (dead,) = queue.dead_letters()
    assert (dead.reason, dead.attempts) == ("failed", 1)
    assert "what is a 2?" in (dead.last_error or "")


@pytest.mark.filterwarnings("error")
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
            assert worker.step()
            worker.close()
        else:
            running(worker)
            until(lambda: counts(worker) == {"retried": 1})
        self.check(queue)


def test_returning_a_running_asyncio_task_succeeds(manual_store: rota.Store) -> None:
    worker = HandlerApp(manual_store)

    @worker.handles("q")
    async def handle(payload: Any) -> Any:
        return asyncio.ensure_future(asyncio.sleep(0))

    manual_store.queue("q").enqueue(1)
    assert worker.step()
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
