"""Loading and retiring the Lua library."""

from __future__ import annotations

from contextlib import closing

import pytest

import rota
from rota.engines.valkey.functions import MAX_IDLE_SECONDS, library_name
from support.reserved_ids import reserve
from support.valkey import Server


@pytest.mark.parametrize("functions", [True, False], ids=["functions", "scripts"])
def test_flushed_code_is_reloaded(valkey_server: Server, valkey_url: str, functions: bool) -> None:
    with rota.open(valkey_url, functions=functions) as store:
        queue = store.queue("mail")
        job_id = queue.enqueue("x")
        valkey_server.execute("FUNCTION" if functions else "SCRIPT", "FLUSH")

        assert [job.id for job in queue.claim_batch("worker", 5)] == [job_id]


def test_loading_deletes_only_idle_libraries_of_other_versions(valkey_server: Server, valkey_url: str) -> None:
    valkey_server.execute("FUNCTION", "FLUSH")
    for name, idle_seconds in {"rota_active": 60, "rota_retired": MAX_IDLE_SECONDS + 1}.items():
        source = f"#!lua name={name}\nredis.register_function('{name}_idle', function() return {idle_seconds} end)"
        valkey_server.execute("FUNCTION", "LOAD", source)

    rota.open(valkey_url).close()

    libraries = {name.decode() for _, name, *_ in valkey_server.execute("FUNCTION", "LIST")}
    assert libraries == {"rota_active", library_name()}
    assert 0 <= valkey_server.execute("FCALL", f"{library_name()}_idle", 0) < MAX_IDLE_SECONDS


@pytest.mark.parametrize("policy", ["noeviction", "volatile-lru"])
def test_workers_can_drain_a_server_that_is_out_of_memory(policy: str) -> None:
    server = Server(settings=("--maxmemory-policy", policy))
    try:
        with rota.open(server.url()) as store:
            queue = store.queue("mail", keep_done=60)
            queue.enqueue_many(["x" * 1000] * 1000)
            server.execute("CONFIG", "SET", "maxmemory", 1_000_000)
            with pytest.raises(rota.EngineFull, match="maxmemory"):
                queue.enqueue("rejected")
            with pytest.raises(rota.EngineFull, match="maxmemory"):
                reserve(queue, "rejected")
            assert store.diagnostics()["memory_usage"]["limit"] == 1_000_000

            first, second, third, *others = queue.claim_batch("worker", 1000)
            assert first.retry("busy", delay=0)
            assert second.fail()
            assert third.ack("result")
            assert queue.ack_batch(others, "worker") == 997
            assert [job.id for job in queue.claim_batch("worker", 5)] == [first.id]

            server.execute("CONFIG", "SET", "maxmemory", 0)
            assert queue.enqueue("accepted")
    finally:
        server.close()


@pytest.mark.parametrize("command", ["CONFIG SET maxmemory 1", "ACL SETUSER default -function"])
def test_scripts_are_used_if_functions_cannot_be_loaded(command: str, caplog: pytest.LogCaptureFixture) -> None:
    with closing(Server()) as server:
        with rota.open(server.url()) as store:
            store.queue("mail").enqueue("job")
        server.execute("FUNCTION", "FLUSH")
        server.execute(*command.split())

        with rota.open(server.url()) as store:
            assert [job.ack() for job in store.queue("mail").claim_batch("worker", 5)] == [True]

    assert caplog.text.count("Falling back to slower Lua scripts") == 1
