"""Users with restricted permissions."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import redis

import rota
from rota import JobSpec
from rota.cli import main
from rota.model.rows import WorkerReport
from rota.testing import ManualClock
from support.reserved_ids import reserve, store_reserved
from support.valkey import Server
from support.wait import WAIT_TIMEOUT, until

GUIDE = Path(__file__).parents[3] / "docs/operations/redis.md"
(DOCUMENTED_RULES,) = re.findall(r"^ACL SETUSER shop on >\S+ (.+)$", GUIDE.read_text("utf-8"), re.MULTILINE)

Grant = Callable[[str], str]


@pytest.fixture
def grant(valkey_server: Server, valkey_url: str) -> Iterator[Grant]:
    """Adds ACL rules to the user `shop`, and returns a URL that logs in as that user."""

    def grant(rules: str) -> str:
        assert valkey_server.execute("ACL", "SETUSER", "shop", "on", ">secret", *rules.split()) == b"OK"
        return valkey_url.replace("//", "//shop:secret@")

    yield grant
    valkey_server.execute("ACL", "DELUSER", "shop")


@pytest.mark.parametrize("rules", ["~* resetchannels +@all", "~* &* +@all -@pubsub", "~* &* +@all -@dangerous"])
def test_writes_succeed_without_pubsub_or_info(grant: Grant, rules: str) -> None:
    clock = ManualClock()
    with rota.open(grant(rules), clock=clock) as store:
        queue = store.queue("mail", keep_done=60)
        for number in range(10):
            assert queue.claim_one() is None
            job_id = queue.enqueue(number)
            store.session.engine.queue("mail", {}).watch(job_id)
            (job,) = queue.claim_batch("worker", 5)
            assert job.retry("busy", delay=0.2)
            clock.advance(1)
            (job,) = queue.claim_batch("worker", 5)
            assert job.ack()
        with store.transaction() as tx:
            tx.notify("news", "x")
            store.schedules.put("nightly", "@daily", JobSpec("x", queue="mail"), tx=tx)
            queue.enqueue("last", tx=tx)

        assert store.session.engine.monitoring.report(WorkerReport("worker", "{}", ["mail"], [])) == {"mail": 1}
        assert queue.stats().done == 10


def test_the_documented_user_cannot_change_functions(valkey_server: Server, grant: Grant) -> None:
    valkey_server.execute("FUNCTION", "FLUSH")
    url = grant(DOCUMENTED_RULES)
    with rota.open(url, prefix="shop:") as store:
        assert store.queue("mail").enqueue("through a script")
    with redis.Redis("127.0.0.1", valkey_server.port, username="shop", password="secret") as client:
        for command in (["LOAD", "REPLACE", "code"], ["DELETE", "name"], ["RESTORE", "dump"], ["FLUSH"]):
            with pytest.raises(redis.exceptions.NoPermissionError):
                client.execute_command("FUNCTION", *command)


def test_the_documented_user_is_denied_nothing(valkey_server: Server, valkey_url: str, grant: Grant) -> None:
    valkey_server.execute("FUNCTION", "FLUSH")
    assert main(["migrate", "--url", f"{valkey_url}&prefix=shop:"]) == 0
    valkey_server.execute("ACL", "LOG", "RESET")

    with rota.open(grant(DOCUMENTED_RULES), prefix="shop:") as store:
        listener = store.listen("news", timeout=WAIT_TIMEOUT)
        queue = store.queue("mail", partitions=2)
        queue.enqueue("x")
        store_reserved(queue, *reserve(queue, "y"))
        assert queue.ack_batch(queue.claim_batch("worker", 5), "worker") == 2
        store.notify("news", "sent")
        assert next(listener) == "sent"
        store.set_limit("tokens", rate="1/s")
        assert queue.context.engine.spend("tokens", 5, False, True) == 0
        assert store.delete_limit("tokens")
        assert valkey_server.execute("ACL", "LOG") == []
        assert store.diagnostics()["server_version"]

    (denial,) = valkey_server.execute("ACL", "LOG")
    assert b"config|get" in denial  # The guide names this exception, which only the diagnostics meet.


def test_opening_names_the_missing_commands(grant: Grant) -> None:
    with pytest.raises(rota.EngineUnavailable, match=r"\+hdel \+zadd") as caught:
        rota.open(grant("~* &* +@all -zadd -hdel"))
    assert caught.value.permanent


@pytest.mark.parametrize("functions", [True, False], ids=["functions", "scripts"])
def test_a_function_that_fails_halfway_has_an_unknown_outcome(grant: Grant, functions: bool) -> None:
    with rota.open(grant("~* &* +@all"), functions=functions) as store:
        queue = store.queue("mail")
        queue.enqueue("first")
        grant("-zadd")

        with pytest.raises(rota.OutcomeUnknown):
            queue.enqueue("second")


def test_a_worker_without_channels_polls_and_warns_once(grant: Grant, caplog: pytest.LogCaptureFixture) -> None:
    url = grant("~* resetchannels +@all")
    app = rota.App(url)
    succeeded: list[int] = []

    @app.task(name="flaky", backoff=0.2)
    def flaky(number: int) -> None:
        if rota.current_job().attempts == 1:
            raise RuntimeError("first attempt")
        succeeded.append(number)

    worker = threading.Thread(target=app.run, kwargs={"signals": False})
    worker.start()
    try:
        until(lambda: "&rota:events" in caplog.text)
        with rota.open(url) as producer:
            for number in range(10):
                producer.queue("default").enqueue_many([flaky.item(number)])
        until(lambda: len(succeeded) == 10)
    finally:
        app.stop()
        worker.join()
        app.close()

    assert sorted(succeeded) == list(range(10))
    assert sum("&rota:events" in message for message in caplog.messages) == 1
