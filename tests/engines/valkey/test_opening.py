"""What is checked when a store is opened: the URL, and whether the server keeps what it confirms."""

from __future__ import annotations

import logging
import os
import re
import socket
from collections.abc import Iterator
from contextlib import closing

import pytest
from rota.engines.valkey.address import read_address
from rota.engines.valkey.sessions import Session

import rota
from rota.cli.doctor import find_dangers
from rota.cli.top import look
from rota.core.models import WorkerReport
from rota.engines.valkey import durability
from rota.testing import ManualClock
from support.valkey import Server


@pytest.fixture
def server() -> Iterator[Server]:
    """A server whose settings the test may change."""
    server = Server()
    yield server
    server.close()


def test_a_call_does_not_wait_long_for_a_machine_that_has_failed() -> None:
    """It would send no packet that ends the connection. Linux waits a quarter of an hour for one by default."""
    with socket.create_server(("127.0.0.1", 0)) as listening:
        address = read_address("valkey", f"127.0.0.1:{listening.getsockname()[1]}", {})
        with closing(Session(address, 5)) as session, socket.socket(fileno=os.dup(session.socket)) as connection:
            assert connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT) == 30_000


@pytest.mark.parametrize(
    ("scheme", "location", "place", "user", "password"),
    [
        ("valkey", "localhost:6380/2", ("localhost", 6380, 2), None, None),
        ("redis", "localhost", ("localhost", 6379, 0), None, None),
        ("redis", "", ("localhost", 6379, 0), None, None),
        ("rediss", "ada:p%40ss%3A@[::1]:7000/1", ("::1", 7000, 1), "ada", "p@ss:"),
        ("valkeys", ":secret@host", ("host", 6379, 0), None, "secret"),
        ("valkey+unix", "/run/valkey.sock", ("/run/valkey.sock", None, 3), None, None),
    ],
)
def test_urls(scheme: str, location: str, place: tuple[str, int | None, int], user: str, password: str) -> None:
    options = {"db": "3"} if "unix" in scheme else {}
    address = read_address(scheme, location, options)
    assert (address.host, address.port, address.database) == place
    assert (address.user, address.password, address.tls is not None) == (
        user,
        password,
        scheme in ("rediss", "valkeys"),
    )
    assert options == {}
    assert password is None or password not in f"{address!r} {address.shown} {address.place}"


@pytest.mark.parametrize(
    "url",
    ["valkey://host:0", "valkey://host/name", "valkey://host:a:b", "redis+unix://run/valkey.sock", "valkey://host?x=1"],
)
def test_wrong_urls_are_refused_before_anything_is_opened(url: str) -> None:
    with pytest.raises(ValueError, match=r"valkey|port|ambiguous|option"):
        rota.open(url)


def test_no_server() -> None:
    with pytest.raises(rota.EngineUnavailable, match="nothing was changed"):
        rota.open("valkey://127.0.0.1:1")


def test_a_password_is_needed_and_never_shown(server: Server) -> None:
    server.execute("CONFIG", "SET", "requirepass", "s3cret")
    with pytest.raises(rota.EngineUnavailable, match="NOAUTH") as caught:
        rota.open(server.url())
    assert caught.value.lasting
    with pytest.raises(rota.EngineUnavailable, match="WRONGPASS") as caught:
        rota.open(server.url().replace("//", "//:other@"))
    assert "other" not in str(caught.value)

    with rota.open(server.url().replace("//", "//:s3cret@")) as store:
        assert store.queue("mail").enqueue("x")


# -- Durability --------------------------------------------------------------------------------------------------------


def test_a_server_with_snapshots_only_works_and_is_warned_of_once(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    url = server.url().partition("?")[0]
    for _ in range(2):
        rota.open(url).close()
    (record,) = [one for one in caplog.records if one.name == "rota.valkey"]
    assert record.levelno == logging.WARNING
    assert "CONFIG SET appendonly yes, CONFIG REWRITE" in record.message


def test_full_durability_is_demanded(server: Server) -> None:
    url = server.url().replace("snapshot", "full")
    with pytest.raises(rota.EngineUnavailable, match=r"snapshots only.*appendfsync always"):
        rota.open(url)
    server.execute("CONFIG", "SET", "appendonly", "yes")
    with pytest.raises(rota.EngineUnavailable, match="everysec"):
        rota.open(url)

    server.execute("CONFIG", "SET", "appendfsync", "always")
    rota.open(url).close()


def test_a_service_may_refuse_config(server: Server) -> None:
    server.execute("CONFIG", "SET", "appendonly", "yes")
    server.execute("ACL", "SETUSER", "default", "-config")
    with rota.open(server.url()) as store:
        assert store.session.engine.diagnostics()["append_only_file"] == "an unknown policy"


def test_the_doctor_warns_until_everything_is_synced(server: Server) -> None:
    with rota.open(server.url()) as store:
        engine = store.session.engine
        (warning,) = find_dangers(engine.diagnostics())
        assert "not always synced (snapshots only)" in warning
        server.execute("CONFIG", "SET", "appendonly", "yes")
        server.execute("CONFIG", "SET", "appendfsync", "always")
        assert list(find_dangers(engine.diagnostics())) == []

        server.execute("CONFIG", "SET", "maxmemory", engine.diagnostics()["memory_bytes"] + 1000)
        (warning,) = find_dangers(engine.diagnostics())
        assert "memory of the server is nearly full" in warning


def test_top_shows_when_the_memory_will_be_full(server: Server) -> None:
    clock = ManualClock()
    with rota.open(server.url(), clock=clock) as store:
        engine = store.session.engine
        report = WorkerReport("worker", None, [], [])
        engine.monitoring.report(report)
        assert "memory" not in look(store, [], None)[0]
        server.execute("CONFIG", "SET", "maxmemory", 100_000_000)
        assert re.fullmatch(r"The server uses \d+ of 100 MB of memory", look(store, [], None)[0])

        store.queue("mail").enqueue_many(["x" * 1000] * 2000)
        clock.advance(60)
        engine.monitoring.report(report)

        assert re.search(r" of 100 MB of memory, which is full in \d+m at the present pace$", look(store, [], None)[0])


def test_a_server_that_may_delete_jobs_is_refused(server: Server) -> None:
    server.execute("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    with pytest.raises(rota.EngineUnavailable, match=r"allkeys-lru.*noeviction"):
        rota.open(server.url())


def test_a_replica_is_refused(server: Server) -> None:
    server.execute("REPLICAOF", "127.0.0.1", 1)
    with pytest.raises(rota.EngineUnavailable, match="replica"):
        rota.open(server.url())


@pytest.mark.parametrize(
    ("info", "refusal"),
    [
        ({"redis_version": "6.2.14"}, "version 6.2.14 is too old"),
        ({"redis_version": "7.2.4", "valkey_version": "9.1.0"}, None),
        ({"redis_version": "7.0.15"}, None),
        ({"redis_version": "7.0.15", "maxmemory_policy": "allkeys-lfu"}, "may delete jobs"),
        ({"redis_version": "7.0.15", "maxmemory_policy": "volatile-lru"}, None),
    ],
)
def test_refused_servers(info: dict[str, str], refusal: str | None) -> None:
    found = durability.find_refusal(info)
    assert (found is None) == (refusal is None)
    assert refusal is None or refusal in str(found)
