"""What only a Valkey server can do to a store: lose its functions, its data or its memory."""

from __future__ import annotations

import threading
import time
from typing import Any

import pytest

import rota
from rota import JobSpec
from rota.core.units import MICROSECONDS
from rota.engines import open_engine
from rota.engines.valkey import functions
from rota.engines.valkey.partitions import key_prefix
from support.valkey import Server
from support.wait import FOREVER, PATIENCE, until
from worker.running import Running, Worker, counts


def test_functions_that_the_server_has_lost_are_loaded_again(valkey_server: Server, valkey_url: str) -> None:
    with rota.open(valkey_url) as store:
        queue = store.queue("mail")
        queue.enqueue("x")
        valkey_server.execute("FUNCTION", "FLUSH")
        assert queue.claim_one().ack()


def test_releases_have_their_own_functions(valkey_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """So both run during a deployment."""
    with rota.open(valkey_url) as old:
        old.queue("mail").enqueue("x")
        text = functions.source()
        for one in (functions.source, functions.library):
            one.cache_clear()
        monkeypatch.setattr(functions, "source", lambda: text + "-- newer\n")
        with rota.open(valkey_url) as new:
            assert new.queue("mail").claim_one().payload == "x"
            new.queue("mail").enqueue("y")
        monkeypatch.undo()
        functions.library.cache_clear()
        assert old.queue("mail").claim_one().payload == "y"


def test_functions_that_nobody_calls_any_more_are_deleted(
    valkey_server: Server, valkey_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A process that still needs them stores them again."""

    def list_libraries() -> set[str]:
        return {name.decode() for _, name, *_ in valkey_server.execute("FUNCTION", "LIST")}

    url = valkey_url.replace("&functions=false", "")
    with rota.open(url) as old:
        old.queue("mail").enqueue("x")
        own, text = functions.library(), functions.source()
        for unused in (functions.UNUSED, -1):
            functions.library.cache_clear()
            monkeypatch.setattr(functions, "UNUSED", unused)
            monkeypatch.setattr(functions, "source", lambda unused=unused: f"{text}-- newer {unused}\n")
            with rota.open(url) as new:
                new.queue("mail").enqueue("y")
            assert (own in list_libraries()) == (unused > 0)
        monkeypatch.undo()
        functions.library.cache_clear()
        assert old.queue("mail").claim_one().payload == "x"
        assert own in list_libraries()


def test_a_queue_keeps_its_options_after_the_data_was_deleted(valkey_server: Server, valkey_url: str) -> None:
    """A handle creates the queue again, with the options that it names."""
    with rota.open(valkey_url) as store:
        queue = store.queue("mail", max_running_per_group=1)
        queue.enqueue("x")
        valkey_server.execute("FLUSHDB", database=store.session.engine.database)  # type: ignore[attr-defined]

        queue.enqueue_many([JobSpec(n, group="a") for n in range(2)])

        assert len(queue.claim_batch("worker", 5)) == 1


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_workers_make_room_when_the_memory_is_full(policy: str) -> None:
    server = Server(settings=("--maxmemory-policy", policy))
    try:
        with rota.open(server.url()) as store:
            queue = store.queue("mail", keep_done=60)
            queue.enqueue_many(["x" * 1000] * 1000)
            server.execute("CONFIG", "SET", "maxmemory", 1_000_000)
            with pytest.raises(rota.EngineFull, match="maxmemory"):
                queue.enqueue("one more")
            first, second, third, *others = queue.claim_batch("worker", 1000)
            assert first.retry("busy", delay=0)
            assert second.fail()
            assert third.ack("result")
            assert queue.ack_batch(others, "worker") == 997
            assert queue.claim_one().payload[0] == "x"
            assert queue.stats().dead == 1

            server.execute("CONFIG", "SET", "maxmemory", 0)
            assert queue.enqueue("one more")
    finally:
        server.close()


def test_a_server_without_functions_runs_scripts(valkey_server: Server, valkey_url: str) -> None:
    with rota.open(valkey_url, functions=False) as store:
        queue: Any = store.queue("mail")
        queue.enqueue("x")
        valkey_server.execute("SCRIPT", "FLUSH")
        assert queue.claim_one().ack()
        assert queue.stats().pending == 0


def test_nothing_is_left_of_a_queue_whose_jobs_have_ended(valkey_server: Server, valkey_url: str) -> None:
    """Except the queue itself and the counter (L8)."""
    engine = open_engine(valkey_url, {}, None)
    with rota.open(valkey_url) as store:
        queue = store.queue("mail", max_running_per_group=1, rate_per_group="1000/s")
        queue.enqueue_many([JobSpec(n, group=f"g{n % 3}", unique_key=str(n), expires=60) for n in range(9)])
        while jobs := queue.claim_batch("worker", 9, wait=1):
            assert queue.ack_batch(jobs, "worker") == len(jobs)
        database = engine.database  # type: ignore[attr-defined]
        left = {key.decode() for key in valkey_server.execute("KEYS", "*", database=database)}
    engine.close()
    of_queue = {f"{key_prefix('mail')}{name}" for name in ("", "options", "starts", "kept", "order")}
    assert left <= of_queue | {"rota:{store}:counter", "rota:{store}:queues"}


@pytest.mark.parametrize("waiting", [0, 2000])
def test_the_ids_of_jobs_that_are_gone_do_not_pile_up(valkey_server: Server, valkey_url: str, waiting: int) -> None:
    """The list of all ids is cleaned once in a while, also when some jobs stay longer than those behind them."""
    engine = open_engine(valkey_url, {}, None)
    with rota.open(valkey_url) as store:
        queue = store.queue("mail")
        staying = [queue.enqueue("later", delay=3600), *queue.enqueue_many(range(waiting))]
        for _ in range(5):
            staying += queue.enqueue_many(range(1000))
            done = queue.claim_batch("worker", 1000)
            assert queue.ack_batch(done, "worker") == 1000
            gone = {job.id for job in done}
            staying = [id for id in staying if id not in gone]

        assert len(staying) == waiting + 1
        assert [job.id for job in queue.jobs(limit=5000)] == staying
        assert queue.stats().pending == len(staying)
        database = engine.database  # type: ignore[attr-defined]
        assert valkey_server.execute("LLEN", f"{key_prefix('mail')}order", database=database) < waiting + 2000
        assert queue.purge() == len(staying)
        assert not valkey_server.execute("EXISTS", f"{key_prefix('mail')}late", database=database)
    engine.close()


def test_a_claim_passes_thousands_of_expired_jobs_in_short_calls(valkey_server: Server, valkey_url: str) -> None:
    """Contract: C8. Each call cleans one round, because nothing else runs on the server meanwhile."""
    with rota.open(valkey_url) as store:
        queue = store.queue("mail")
        for _ in range(4):
            queue.enqueue_many([JobSpec(n, group=f"g{n % 7}", expires=0.5, priority=1) for n in range(1000)])
        live = queue.enqueue_many([JobSpec("live")] * 3)
        time.sleep(0.6)
        claimed = []

        calls = valkey_server.count_calls(lambda: claimed.extend(queue.claim_batch("worker", 1)))

        assert [job.id for job in claimed] == live[:1]
        assert calls >= 4


def test_a_worker_with_free_slots_is_woken_for_each_job(valkey_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Also for the first one, which creates the queue, and for one that comes while another one runs. Contract: X7."""
    monkeypatch.setattr("rota.client._sync.waiting.POLL", FOREVER)
    monkeypatch.setattr("rota.engines.valkey.foresight._VALIDITY", FOREVER * MICROSECONDS)
    with rota.open(valkey_url) as store, rota.open(valkey_url) as other:
        worker, both_run = Worker(store), threading.Barrier(2)
        worker.handles("mail")(lambda payload: both_run.wait(PATIENCE))
        running = Running(worker)
        until(lambda: store.session.notifier.state == "listening")
        for number in range(2):
            # So long that it waits again.
            time.sleep(0.1)
            other.queue("mail").enqueue(number)
        until(lambda: counts(worker) == {"acked": 2})
        running.stop()
