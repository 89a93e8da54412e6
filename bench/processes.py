"""Child processes and their resource usage."""

import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import psutil


@contextmanager
def spawn(command: Sequence[Any], **options: Any) -> Iterator[subprocess.Popen]:
    """Start a process, and kill it and its descendants on exit."""
    with subprocess.Popen(command, start_new_session=True, text=True, **options) as process:
        try:
            yield process
        finally:
            for member in process_tree(process.pid):
                with suppress(psutil.NoSuchProcess):
                    member.kill()


def process_tree(pid: int) -> list[psutil.Process]:
    try:
        root = psutil.Process(pid)
        return [root, *root.children(recursive=True)]
    except psutil.NoSuchProcess:
        return []


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and its descendants, including those that have exited."""
    total = 0.0
    for process in process_tree(pid):
        with suppress(psutil.NoSuchProcess):
            times = process.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total


def peak_memory_mb(pid: int) -> float:
    """Return the most memory that a process tree has used, counting shared pages once.

    Sampling would miss short peaks. So this adds to each process's proportional set size how far its resident size
    has fallen from the high-water mark that the kernel keeps.
    """
    total = 0
    for process in process_tree(pid):
        memory, status = process.memory_full_info(), Path(f"/proc/{process.pid}/status").read_text()
        high_water_mark = int(status.partition("VmHWM:")[2].split()[0]) * 1024
        total += memory.pss + max(high_water_mark - memory.rss, 0)
    return total / 1e6


def count_connections(pid: int, port: int | None) -> int:
    connections = (connection for process in process_tree(pid) for connection in process.net_connections())
    return len({connection.laddr for connection in connections if connection.raddr and connection.raddr.port == port})


def wait_until(condition: Callable[[], object], timeout: float = 120) -> None:
    deadline = time.monotonic() + timeout
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"condition not met after {timeout} s")
        time.sleep(0.05)
