"""Wake-ups between processes. Contract: X7, X8."""

import socket
import stat
import threading
from pathlib import Path
from typing import Any

import pytest

import rota
from rota.engines.sqlite import datagrams, notifier
from rota.model.rows import WorkerReport
from support.forks import fork, join
from support.sqlite import OpenStore, connect
from support.wait import FOREVER, WAIT_TIMEOUT, until


class Waiter(threading.Event):
    """Records wake-ups for a queue. Unlike a waiting claim, it never polls."""

    def __init__(self, store: rota.Store, queue: str = "mail") -> None:
        super().__init__()
        self.address = f"q:{queue}"
        store.session.notifier.add(self)

    def wake(self) -> None:
        self.set()


@pytest.fixture
def no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(notifier, "POLL_INTERVALS", (FOREVER, FOREVER))


@pytest.fixture
def sockets(path: Path) -> Path:
    return Path(datagrams.socket_directory(str(path.resolve())))


@pytest.mark.usefixtures("no_polling")
@pytest.mark.parametrize("name", ["mail", "\U0001f600" * 255], ids=["short name", "longest name"])
def test_an_enqueue_wakes_only_its_queue(store: rota.Store, open_store: OpenStore, name: str) -> None:
    waiter, unrelated = Waiter(store, name), Waiter(store, "other")
    other = open_store()

    other.session.engine.monitoring.report(WorkerReport("worker", "{}", ["other"], []))
    other.queue(name).enqueue("job")

    assert waiter.wait(WAIT_TIMEOUT)
    assert not unrelated.is_set()


@pytest.mark.usefixtures("no_polling")
@pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")
def test_a_forked_child_wakes_its_parent(store: rota.Store, queue: Any, sockets: Path) -> None:
    waiter = Waiter(store)

    join(fork(lambda: (queue.enqueue("job"), store.close())))

    assert waiter.wait(WAIT_TIMEOUT)
    assert len(list(sockets.iterdir())) == 1


def test_sockets_are_private_and_removed_on_close(store: rota.Store, sockets: Path) -> None:
    waiter = Waiter(store)
    assert {stat.S_IMODE(directory.stat().st_mode) for directory in (sockets, sockets.parent)} == {0o700}

    store.close()

    assert waiter.is_set()
    assert not sockets.exists()


def test_the_socket_of_a_crashed_process_is_removed(store: rota.Store, open_store: OpenStore, sockets: Path) -> None:
    Waiter(store)
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as crashed:
        crashed.bind(str(sockets / "crashed"))

    open_store().queue().enqueue("job")

    assert not (sockets / "crashed").exists()


@pytest.mark.usefixtures("no_polling")
def test_nothing_is_sent_to_a_world_writable_directory(store: rota.Store, open_store: OpenStore, sockets: Path) -> None:
    waiter = Waiter(store)
    sockets.chmod(0o777)

    open_store().queue("mail").enqueue("job")

    assert not waiter.wait(0.05)


def test_sending_to_a_full_socket_does_not_block(path: Path) -> None:
    sender, receiver = datagrams.DatagramSocket(str(path)), datagrams.DatagramSocket(str(path))
    receiver.bind(job_updates=False)

    for _ in range(5_000):
        sender.send("q:mail", sender.peers())

    assert receiver.receive(0) == {"q:mail"}
    sender.close()
    receiver.close()


@pytest.mark.parametrize("has_unix_sockets", [True, False])
def test_an_unannounced_commit_is_detected(
    open_store: OpenStore, path: Path, monkeypatch: pytest.MonkeyPatch, has_unix_sockets: bool
) -> None:
    if not has_unix_sockets:
        monkeypatch.delattr(socket, "AF_UNIX")
    waiter = Waiter(open_store())

    with connect(path) as connection:
        connection.execute("CREATE TABLE orders (id)")

    assert waiter.wait(WAIT_TIMEOUT)


def test_local_wake_ups_need_no_thread(store: rota.Store, queue: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(self: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    waiter = Waiter(store)

    queue.enqueue("job")

    assert waiter.is_set()


def test_the_listener_exits_when_idle_and_restarts(
    store: rota.Store, open_store: OpenStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(notifier, "IDLE_TIMEOUT", 0.1)
    threads = set(threading.enumerate())
    store.session.notifier.remove(Waiter(store))
    until(lambda: set(threading.enumerate()) <= threads)

    waiter = Waiter(store)
    open_store().queue("mail").enqueue("job")

    assert waiter.wait(WAIT_TIMEOUT)


@pytest.mark.usefixtures("no_polling")
def test_polling_does_not_repeat_an_announced_wake_up(store: rota.Store, open_store: OpenStore) -> None:
    producer, waiter = open_store(), Waiter(store)
    producer.queue("mail").enqueue("job")
    assert waiter.wait(WAIT_TIMEOUT)
    waiter.clear()

    store.session.notifier._poll(wake_job_waiters=False)

    assert not waiter.is_set()
