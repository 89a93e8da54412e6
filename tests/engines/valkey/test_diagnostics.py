"""Server checks, and servers that restrict commands."""

from __future__ import annotations

import re
import socketserver
import threading
from collections.abc import Iterator
from contextlib import closing

import pytest

import rota
from rota.cli import main
from rota.cli.commands.doctor import find_problems
from rota.engines.valkey.diagnostics import find_problem
from rota.model.rows import WorkerReport
from rota.testing import ManualClock
from support.valkey import Server


@pytest.fixture
def server() -> Iterator[Server]:
    with closing(Server()) as server:
        yield server


def test_full_durability_needs_fsync_always(server: Server) -> None:
    url = server.url().replace("snapshot", "full")
    with pytest.raises(rota.EngineUnavailable, match=r"snapshots only.*appendfsync always"):
        rota.open(url)
    server.execute("CONFIG", "SET", "appendonly", "yes")
    with pytest.raises(rota.EngineUnavailable, match="everysec"):
        rota.open(url)

    server.execute("CONFIG", "SET", "appendfsync", "always")
    rota.open(url).close()


def test_full_durability_needs_fsync_during_rewrites() -> None:
    with closing(Server(durable=True, settings=("--no-appendfsync-on-rewrite", "yes"))) as server:
        url = server.url().replace("snapshot", "full")
        with pytest.raises(rota.EngineUnavailable, match="CONFIG SET no-appendfsync-on-rewrite no") as caught:
            rota.open(url)
        assert caught.value.permanent
        with rota.open(server.url()) as store:
            (warning,) = find_problems(store.diagnostics())
            assert "CONFIG SET no-appendfsync-on-rewrite no" in warning

        server.execute("CONFIG", "SET", "no-appendfsync-on-rewrite", "no")
        rota.open(url).close()


@pytest.mark.parametrize(("scheme", "path"), [("redis", "/0"), ("redis", "/1?client_name=a"), ("redis+cluster", "")])
def test_protected_mode_shows_the_servers_reason(scheme: str, path: str) -> None:
    class Deny(socketserver.BaseRequestHandler):
        """Does what a server in protected mode does to a client on another machine."""

        def handle(self) -> None:
            self.request.sendall(b"-DENIED Redis is running in protected mode\r\n")
            self.request.close()

    with socketserver.TCPServer(("127.0.0.1", 0), Deny) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            for _ in range(20):  # The close races with the client's first commands.
                with pytest.raises(rota.EngineUnavailable, match=r"DENIED .* protected mode") as caught:
                    rota.open(f"{scheme}://127.0.0.1:{server.server_address[1]}{path}")
                assert caught.value.permanent
        finally:
            server.shutdown()


@pytest.mark.parametrize("rule", ["-config", "-@dangerous"])
def test_store_works_without_info_and_config(server: Server, rule: str) -> None:
    server.execute("CONFIG", "SET", "appendonly", "yes")
    server.execute("ACL", "SETUSER", "default", rule)
    with rota.open(server.url()) as store:
        store.queue("mail").enqueue("job")
        assert store.queue("mail").claim_one().ack()
        assert store.diagnostics()["append_only_file"] == "an unknown policy"
    with pytest.raises(rota.EngineUnavailable, match="allow INFO and CONFIG GET"):
        rota.open(server.url().replace("snapshot", "full"))


def test_missing_channel_permission_is_logged_once(server: Server, caplog: pytest.LogCaptureFixture) -> None:
    server.execute("ACL", "SETUSER", "default", "resetchannels")
    with rota.open(server.url()) as store:
        for _ in range(2):
            with pytest.raises(rota.EngineUnavailable, match="NOPERM") as caught:
                store.listen("news")

    assert caught.value.permanent
    assert caplog.text.count("&rota:events") == 1


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ("CONFIG SET maxmemory-policy allkeys-lru", "allkeys-lru.*noeviction"),
        ("REPLICAOF 127.0.0.1 1", "replica"),
        ("CONFIG SET requirepass s3cret", "NOAUTH"),
    ],
)
def test_unsuitable_server_is_refused(server: Server, command: str, message: str) -> None:
    server.execute(*command.split())

    with pytest.raises(rota.EngineUnavailable, match=message):
        rota.open(server.url())


@pytest.mark.parametrize(
    ("info", "is_supported"),
    [
        ({"redis_version": "6.2.14"}, False),
        ({"redis_version": "7.2.4", "valkey_version": "9.1.0"}, True),
        ({"redis_version": "7.0.15", "maxmemory_policy": "allkeys-lfu"}, False),
        ({"redis_version": "7.0.15", "maxmemory_policy": "volatile-lru"}, True),
        ({"redis_version": "7.0.15", "arch_bits": "32"}, False),
        ({"redis_version": "7.0.15", "arch_bits": "64"}, True),
    ],
)
def test_supported_servers(info: dict[str, str], is_supported: bool) -> None:
    assert (find_problem(info) is None) == is_supported


def test_doctor_reports_durability_and_memory_risks(server: Server) -> None:
    with rota.open(server.url()) as store:
        engine = store.session.engine
        (warning,) = find_problems(engine.diagnostics())
        assert "snapshots only" in warning
        server.execute("CONFIG", "SET", "appendonly", "yes")
        server.execute("CONFIG", "SET", "appendfsync", "always")
        assert list(find_problems(engine.diagnostics())) == []

        server.execute("CONFIG", "SET", "maxmemory", engine.diagnostics()["memory_bytes"] + 1000)
        (warning,) = find_problems(engine.diagnostics())
        assert "nearly out of memory" in warning


def test_top_shows_when_the_memory_will_be_full(server: Server, capsys: pytest.CaptureFixture[str]) -> None:
    def headline() -> str:
        assert main(["top", "--url", server.url()]) == 0
        return capsys.readouterr().out.splitlines()[0]

    clock = ManualClock()
    with rota.open(server.url(), clock=clock) as store:
        engine = store.session.engine
        report = WorkerReport("worker", None, [], [])
        engine.monitoring.report(report)
        assert "memory" not in headline()
        server.execute("CONFIG", "SET", "maxmemory", 100_000_000)
        assert re.fullmatch(r"0 workers, server memory \d+ of 100 MB", headline())

        store.queue("mail").enqueue_many(["x" * 1000] * 2000)
        clock.advance(60)
        engine.monitoring.report(report)

        assert re.search(r" of 100 MB \(full in \d+m at this rate\)$", headline())
