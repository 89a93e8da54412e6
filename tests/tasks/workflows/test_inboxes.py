"""Sending a workflow many messages. Contract: F19."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest

import rota
from rota import current_job
from rota.testing import ManualClock
from tasks.workflows.test_versions import report_older_worker

CHAT = rota.Inbox("chat", str)
MEMORY = pytest.mark.parametrize("engine", ["memory"], indirect=True)


def read_all() -> list[str]:
    return list(iter(lambda: current_job().receive(CHAT, timeout=600), None))


async def aread_all() -> list[str]:
    messages = []
    while (message := await current_job().areceive(CHAT, timeout=600)) is not None:
        messages.append(message)
    return messages


@pytest.fixture
def agent(app: rota.App) -> Any:
    return app.task(read_all, name="agent", inbox=CHAT, aliases=["bot"])


def finish(app: rota.App, jobs: Any) -> None:
    app.drain()
    jobs.clock.advance(601)
    app.drain()


@pytest.mark.parametrize("function", [read_all, aread_all])
def test_each_message_is_received_once_and_in_order(app: rota.App, jobs: Any, function: Any) -> None:
    result, texts = app.task(function, inbox=CHAT).enqueue(), [str(number) for number in range(35)]
    for text in texts:
        assert result.send(CHAT, text, key=text)
        assert asyncio.run(result.asend(CHAT, "again", key=text))
        assert int(text) < 33 or app.drain() == 1
    finish(app, jobs)

    assert result.get(0) == texts
    assert [result.send(CHAT, "late", key=key) for key in ("34", "new")] == [True, False]


@pytest.mark.parametrize("way", ["item", "batch", "name", "alias", "replace", "move", "schedule", "child"])
def test_every_kind_of_enqueue_gives_the_job_its_inbox(app: rota.App, jobs: Any, agent: Any, way: str) -> None:
    queue = jobs.store.queue("default")
    match way:
        case "item":
            app.enqueue_many([agent.item()])
        case "batch":
            app.start_batch([agent.item()], then=app.task(lambda: None, name="then").item())
        case "name" | "alias":
            app.by_name("agent" if way == "name" else "bot").enqueue()
        case "replace":
            agent.using(unique_key="a").enqueue()
            agent.using(unique_key="a", on_conflict="replace").enqueue()
        case "move":
            app.queue("other")
            jobs.store.queue("other").update([agent.using(queue="other").enqueue().id], move_to="default")
        case "child":
            app.task(lambda: current_job().gather("all", [agent.item()]), name="parent", keep_done=60).enqueue()
            app.drain_one()
        case "schedule":
            jobs.store.schedules.put("daily", "0 0 1 1 *", agent.item())
            jobs.store.schedules.run_now("daily")
    (job,) = [each for each in queue.jobs() if each.name != "parent"]

    assert agent.get_result(job.id).send(CHAT, "hello", key="1")
    assert "rota-inbox" not in job.headers
    finish(app, jobs)
    assert agent.get_result(job.id).get(0) == ["hello"]


@pytest.mark.parametrize("acks", ["worker", "middleware", "transaction"])
@pytest.mark.parametrize("sent", ["before", "during the unwinding", "never"])
def test_a_job_cannot_succeed_with_an_unread_message(app: rota.App, jobs: Any, acks: str, sent: str) -> None:
    @app.around
    def middleware() -> Iterator[None]:
        yield
        assert sent != "during the unwinding" or result.send(CHAT, "hello", key="1")
        if acks == "middleware":
            current_job().ack()
        elif acks == "transaction":
            with jobs.store.transaction() as tx:
                current_job().ack(tx=tx)

    result = app.task(lambda: None, name="impatient", inbox=CHAT, keep_done=60).enqueue()
    assert sent != "before" or result.send(CHAT, "hello", key="1")
    app.drain(raises=False)

    assert result.record().state == ("done" if sent == "never" else "dead")
    assert sent == "never" or "returned without reading signal 'chat/0'" in result.record().last_error


@MEMORY
@pytest.mark.parametrize(
    ("mistake", "error"),
    [(lambda: current_job().ack(), "could lose messages"), (lambda: read_all() + read_all(), "closed Inbox")],
)
def test_mistakes_dead_letter_the_job(app: rota.App, jobs: Any, mistake: Any, error: str) -> None:
    result = app.task(mistake, name="agent", inbox=CHAT).enqueue()
    for _ in range(2):
        app.drain(raises=False)
        jobs.clock.advance(601)

    assert error in result.record().last_error


def test_code_without_the_inbox_runs_only_jobs_without_messages(app: rota.App, jobs: Any, agent: Any) -> None:
    with closing(rota.App(jobs.store)) as old:
        unaware = old.task(lambda: ["unaware"], name="agent", keep_done=10**4)
        empty, addressed = agent.enqueue(), agent.enqueue()
        addressed.send(CHAT, "hello", key="1")
        old.drain(raises=False)
        undeclared = agent.get_result(unaware.enqueue().id)

    assert (empty.get(0), empty.send(CHAT, "late", key="1"), addressed.record().attempts) == (["unaware"], False, 0)
    with pytest.raises(ValueError, match="was not enqueued with the inbox"):
        undeclared.send(CHAT, "hello", key="1")
    jobs.clock.advance(61)
    app.drain()
    assert undeclared.send(CHAT, "hello", key="1")
    finish(app, jobs)
    assert addressed.get(0) == undeclared.get(0) == ["hello"]


def test_messages_are_refused_until_an_older_worker_stops(jobs: Any, agent: Any) -> None:
    result = agent.enqueue()
    report_older_worker(jobs.store)
    with pytest.raises(ValueError, match="would lose messages"):
        result.send(CHAT, "hello", key="1")

    report_older_worker(jobs.store, has_stopped=True)
    assert result.send(CHAT, "hello", key="1")
    assert result.cancel()
    assert not result.send(CHAT, "hello", key="2")


def test_a_transaction_starts_a_workflow_and_sends_to_it(app: rota.App, jobs: Any, agent: Any) -> None:
    for text in "a", "b":
        with jobs.store.transaction() as tx:
            result = agent.using(unique_key="room", tx=tx).enqueue()
            assert all(result.send(CHAT, key, key=key, tx=tx) for key in (text, text, text * 2))
    finish(app, jobs)

    assert result.get(0) == ["a", "aa", "b", "bb"]


@MEMORY
def test_invalid_messages_are_refused(jobs: Any, agent: Any) -> None:
    result = agent.enqueue()
    for signal, value, key in (
        (CHAT, "a", None),
        (CHAT, "a", 1),
        (rota.Inbox("chat", str | None), None, "1"),
        (rota.Inbox("other", str), "a", "1"),
        (rota.Signal("chat", str), "a", None),
        (rota.Signal("other", str), "a", "1"),
    ):
        with pytest.raises(TypeError):
            result.send(signal, value, key=key)
    assert jobs.store.queue("default").steps(result.id) == []


@MEMORY
@pytest.mark.long
def test_an_inbox_takes_a_thousand_messages(app: rota.App, jobs: Any, agent: Any) -> None:
    result = agent.enqueue()
    assert all(result.send(CHAT, "a", key=str(number)) for number in range(1000))
    with pytest.raises(rota.PayloadTooLarge, match="1,000 messages"):
        result.send(CHAT, "a", key="1000")
    assert result.send(CHAT, "a", key="999")
    finish(app, jobs)

    assert len(result.get(0)) == 1000


@MEMORY
@pytest.mark.long
def test_an_inbox_takes_16_mib_and_then_only_small_messages(jobs: Any, agent: Any) -> None:
    result, text = agent.enqueue(), "x" * (2**20 - 2)  # JSON adds two quotes.
    assert all(result.send(CHAT, text, key=str(number)) for number in range(16))

    with pytest.raises(rota.PayloadTooLarge, match="16 MiB"):
        result.send(CHAT, "x" * 1023, key="large")
    assert result.send(CHAT, "x" * 1022, key="small")


class Reversed:
    """A codec whose output is not JSON."""

    def encode(self, value: Any) -> str:
        return "!" + json.dumps(value)[::-1]

    def decode(self, text: str) -> Any:
        return json.loads(text[:0:-1])


@pytest.mark.parametrize("engine", ["sqlite"], indirect=True)
def test_a_custom_codec_encodes_messages(url: str) -> None:
    with closing(rota.App(url, codec=Reversed(), clock=(clock := ManualClock()))) as app:
        result = app.task(read_all, inbox=CHAT, version=2).enqueue()
        assert all(result.send(CHAT, key, key=key) for key in ("ab", "ab", "cd"))
        app.drain()
        clock.advance(601)
        app.drain()

        assert result.get(0) == ["ab", "cd"]
