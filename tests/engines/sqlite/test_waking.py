"""Wake-ups between processes (X7)."""

from __future__ import annotations

import os
import socket
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest

from engines.sqlite.jobs import JOB
from rota.core.clock import wall_clock
from rota.core.models import WorkerReport
from rota.core.notifier import ThreadWaiter
from rota.engines.sqlite import SqliteEngine, mailbox
from rota.engines.sqlite import notifier as waking
from support.wait import FOREVER, PATIENCE, until

Opening = Callable[..., SqliteEngine]


def is_woken(waiter: ThreadWaiter, seconds: float = PATIENCE) -> bool:
    return waiter._event.wait(seconds)


@pytest.fixture
def waiter(engine: SqliteEngine) -> Iterator[ThreadWaiter]:
    waiter = ThreadWaiter("q:queue")
    engine.notifier.add(waiter)
    yield waiter
    engine.notifier.remove(waiter)


def sender(engine: SqliteEngine) -> mailbox.Sender:
    assert engine._listening._sender is not None
    return engine._listening._sender


def test_another_engine_wakes_one_address(engine: SqliteEngine, opening: Opening, waiter: ThreadWaiter) -> None:
    elsewhere = ThreadWaiter("q:other")
    engine.notifier.add(elsewhere)

    opening().notifier.wake("q:queue")

    assert is_woken(waiter)
    assert not is_woken(elsewhere, 0.02)


def test_a_report_wakes_nobody(engine: SqliteEngine, opening: Opening, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its datagram comes before the listener looks for changes by itself, which it does all the time. Contract: X8."""
    monkeypatch.setattr(waking, "WITH_MAILBOX", (FOREVER, FOREVER))
    waiter = ThreadWaiter("q:queue")
    engine.notifier.add(waiter)
    listener = engine._listening._listener
    assert listener is not None
    before = listener._seen

    opening().monitoring.report(WorkerReport("w", "{}", [], []))

    until(lambda: listener._seen != before)
    assert listener._seen == engine.writer.foreign_version()
    assert not is_woken(waiter, 0)
    engine.notifier.remove(waiter)


def test_the_longest_name_fits_in_a_datagram(engine: SqliteEngine, opening: Opening) -> None:
    waiter = ThreadWaiter("q:" + "\U0001f600" * 255)
    engine.notifier.add(waiter)
    opening().notifier.wake(waiter.address)
    assert is_woken(waiter)


def test_sockets_are_in_a_private_folder_and_are_removed(engine: SqliteEngine, waiter: ThreadWaiter) -> None:
    own = Path(sender(engine).own or "")
    assert own.parent.stat().st_mode & 0o777 == own.parent.parent.stat().st_mode & 0o777 == 0o700
    assert own.stat().st_mode & 0o777 == 0o600

    engine.close()

    assert not own.exists()
    assert not own.parent.exists()


def test_the_socket_of_a_dead_process_is_removed(engine: SqliteEngine, opening: Opening, waiter: ThreadWaiter) -> None:
    stale = Path(sender(engine).folder) / "1-dead"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as dead:
        dead.bind(str(stale))

    opening().notifier.wake("q:queue")

    assert is_woken(waiter)
    assert not stale.exists()


def test_nothing_is_sent_into_a_folder_open_to_others(
    engine: SqliteEngine, opening: Opening, waiter: ThreadWaiter
) -> None:
    folder = sender(engine).folder
    os.chmod(folder, 0o777)
    try:
        other = sender(opening())
        other.send("q:queue")
        assert other._peers == ()
    finally:
        os.chmod(folder, 0o700)


def test_a_full_mailbox_neither_blocks_nor_raises(path: str) -> None:
    sender = mailbox.Sender(path)
    box = mailbox.Mailbox(sender.folder)
    for _ in range(5_000):
        sender.send("q:queue")
    assert box.wait(0) == {"q:queue"}
    box.close()
    sender.close()


def test_a_program_that_sends_nothing_is_noticed(path: str, waiter: ThreadWaiter) -> None:
    with closing(sqlite3.connect(path)) as other, other:
        other.execute("INSERT INTO rota_queues (name, options) VALUES ('other', '{}')")
    assert is_woken(waiter)


def test_waiting_works_without_sockets(opening: Opening, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(mailbox, "available", lambda: False)
    engine, other = opening(), opening()
    waiter = ThreadWaiter("q:queue")
    engine.notifier.add(waiter)

    other.queue("queue", {}).enqueue(JOB)

    assert is_woken(waiter)


def test_without_threads_there_is_no_listener(engine: SqliteEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(self: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    waiter = ThreadWaiter("q:queue")
    engine.notifier.add(waiter)

    engine.notifier.wake("q:queue")

    assert engine._listening._listener is None
    assert is_woken(waiter, 0)


def test_the_listener_ends_when_no_call_waits(engine: SqliteEngine, monkeypatch: pytest.MonkeyPatch) -> None:
    """X8"""
    monkeypatch.setattr(waking, "IDLE_TIMEOUT", 0.05)
    waiter = ThreadWaiter("q:queue")
    engine.notifier.add(waiter)
    listener = engine._listening._listener
    assert listener is not None

    engine.notifier.remove(waiter)

    listener._thread.join(PATIENCE)
    assert engine._listening._listener is None
    engine.notifier.add(waiter)
    assert engine._listening._listener is not None


def test_close_wakes_and_ends_the_listener(engine: SqliteEngine, waiter: ThreadWaiter) -> None:
    """X8"""
    listener = engine._listening._listener
    assert listener is not None

    engine.close()

    assert is_woken(waiter, 0)
    assert not listener._thread.is_alive()


_ENQUEUE = """
import sys, time
from rota.core.clock import wall_clock
from rota.engines.sqlite import open_sqlite
from rota.core.models import NewJob
from rota.core.rules import DEFAULT_JOB_OPTIONS
engine = open_sqlite(sys.argv[1], url="", now=wall_clock, durability="normal", busy_timeout=60)
for _ in range(30):
    time.sleep(0.01)
    engine.queue("queue", {}).enqueue(NewJob("1", DEFAULT_JOB_OPTIONS))
    engine.notifier.wake("q:queue")
engine.close()
"""


def test_a_job_of_another_process_wakes_at_once(opening: Opening, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    # Only the datagrams can wake this waiter.
    monkeypatch.setattr(waking, "WITH_MAILBOX", (FOREVER, FOREVER))
    engine = opening(now=wall_clock)
    queue, waiter = engine.queue("queue", {}), ThreadWaiter("q:queue")
    engine.notifier.add(waiter)
    process = subprocess.Popen([sys.executable, "-c", _ENQUEUE, path])
    claimed = 0
    while claimed < 30:
        waiter.clear()
        found = len(queue.claim("worker", 10, None, None))
        claimed += found
        assert found or is_woken(waiter)
    assert process.wait(PATIENCE) == 0
