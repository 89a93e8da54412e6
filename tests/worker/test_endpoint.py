"""The HTTP server of a worker, with clients that ask, stay silent, leave or send nonsense."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator

import pytest

from rota.worker import endpoint
from rota.worker.endpoint import Endpoint, Page, parse_address

Address = tuple[str, int]


def find_page(path: str) -> Page:
    return Page(200, "é\n") if path == "/ok" else Page(404, "not here\n")


@pytest.fixture
def server() -> Iterator[Address]:
    one = Endpoint(("127.0.0.1", 0), find_page)
    yield one.server_address  # type: ignore[misc]
    one.close()


def ask(address: Address, *parts: bytes) -> bytes:
    with socket.create_connection(address, timeout=10) as connection:
        for part in parts:
            connection.sendall(part)
        return b"".join(iter(lambda: connection.recv(65_536), b""))


@pytest.mark.parametrize(
    ("request_", "status"),
    [
        (b"GET /ok HTTP/1.1\r\nHost: x\r\n\r\n", 200),
        (b"GET /ok?x=1 HTTP/1.0\n\n", 200),
        (b"GET /../etc/passwd HTTP/1.1\r\n\r\n", 404),
        (b"GET\r\n\r\n", 405),
        (b"POST /ok HTTP/1.1\r\n\r\n", 405),
        (b"\x16\x03\x01\x02\x00\x01\xfc\x03\x03\r\n\r\n", 405),
    ],
)
def test_each_request_gets_an_answer(server: Address, request_: bytes, status: int) -> None:
    assert ask(server, request_).startswith(b"HTTP/1.1 %d " % status)


def test_an_answer_cannot_be_misused_by_a_browser(server: Address) -> None:
    head, _, body = ask(server, b"GET /ok HTTP/1.1\r\n\r\n").partition(b"\r\n\r\n")
    assert body == "é\n".encode()
    assert b"\r\nContent-Length: 3\r\n" in head
    assert b"\r\nX-Content-Type-Options: nosniff\r\n" in head
    assert b"\r\nContent-Security-Policy: default-src 'none'\r\n" in head
    assert ask(server, b"HEAD /ok HTTP/1.1\r\n\r\n") == head + b"\r\n\r\n"


def test_a_request_may_come_in_pieces(server: Address) -> None:
    assert ask(server, b"GET ", b"/ok HTTP/1.1\r", b"\n\r", b"\n").startswith(b"HTTP/1.1 200 ")


def test_endless_headers_are_not_read(server: Address) -> None:
    with socket.create_connection(server, timeout=10) as connection, pytest.raises(ConnectionError):
        connection.sendall(b"GET /ok HTTP/1.1\r\n" + b"x" * 100_000_000)


def test_the_oldest_silent_client_gives_way(server: Address, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint, "_MOST_CONNECTIONS", 2)
    silent = [socket.create_connection(server, timeout=10) for _ in range(3)]
    assert silent[0].recv(1) == b""
    assert ask(server, b"GET /ok HTTP/1.1\r\n\r\n").startswith(b"HTTP/1.1 200 ")
    for connection in silent:
        connection.close()


def test_clients_that_leave_do_no_harm(server: Address, capfd: pytest.CaptureFixture[str]) -> None:
    for begin in (b"", b"GET", b"GET /ok HTTP/1.1\r\n\r\n"):
        connection = socket.create_connection(server)
        connection.sendall(begin)
        # With this option the connection ends with a reset.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        connection.close()
    assert ask(server, b"GET /ok HTTP/1.1\r\n\r\n").startswith(b"HTTP/1.1 200 ")
    assert capfd.readouterr().err == ""


def test_a_port_that_is_taken_is_named(server: Address) -> None:
    with pytest.raises(RuntimeError, match=f"cannot listen on 127.0.0.1 port {server[1]}"):
        Endpoint(server, find_page)


@pytest.mark.parametrize(
    ("value", "address"),
    [
        (8080, ("127.0.0.1", 8080)),
        ("8080", ("127.0.0.1", 8080)),
        (":8080", ("127.0.0.1", 8080)),
        ("0.0.0.0:80", ("0.0.0.0", 80)),
        ("[::1]:80", ("::1", 80)),
    ],
)
def test_an_address_is_a_port_or_a_host_and_a_port(value: int | str, address: Address) -> None:
    assert parse_address(value) == address


@pytest.mark.parametrize("value", [-1, 65_536, "", "x", "host:", "1.5", "host:٣", True])
def test_other_addresses_are_refused(value: int | str) -> None:
    with pytest.raises(ValueError, match="health must be a port"):
        parse_address(value)
