"""A worker process exits by its shutdown deadline, whatever hangs. Contract: K16.

Every other timeout is `FOREVER`, so a worker that exits at all has been stopped by the deadline.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

import rota
from rota.worker.worker import SHUTDOWN_TIMEOUT
from support.proxy import Proxy, proxy
from support.wait import FOREVER, WAIT_TIMEOUT, until
from support.workers import SQLITE, record

pytestmark = pytest.mark.long

SHOP = f"""
import asyncio, logging, os, pathlib, time
import rota

app = rota.App(os.environ["STORE"])
app.queue("q", visibility={FOREVER})

@app.handler("q")
async def handle(job):
    pathlib.Path(f"started-{{job.id}}").touch()
    while app.health().state != "stopping":
        await asyncio.sleep(0.01)
    if job.payload == "call the store":
        await app.store.as_async().queue("other").enqueue("next")

@app.resource
async def pool():
    yield
    if os.environ["CLEANUP"] == "blocks":
        time.sleep({FOREVER})
    if os.environ["CLEANUP"] == "waits":
        await asyncio.sleep({FOREVER})

if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO)
    app.run(grace=None if os.environ["GRACE"] == "None" else 0.5)
    app.close()
"""
COMMAND, SCRIPT = ["-m", "rota", "worker", "shop", "--grace", "0.5"], ["shop.py"]
Start = Callable[..., subprocess.Popen[str]]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """A function that starts a worker and waits until it runs these jobs."""
    (tmp_path / "shop.py").write_text(SHOP)
    workers: list[subprocess.Popen[str]] = []

    def start(program: list[str], url: str, job_ids: list[int], **variables: str) -> subprocess.Popen[str]:
        environment = os.environ | {"STORE": url, "CLEANUP": "", "GRACE": ""} | variables
        command = [sys.executable, *program]
        workers.append(subprocess.Popen(command, cwd=tmp_path, env=environment, stderr=subprocess.PIPE, text=True))
        until(lambda: all((tmp_path / f"started-{job_id}").exists() for job_id in job_ids))
        return workers[-1]

    yield start
    for worker in workers:
        worker.kill()
        worker.communicate()


def time_without_a_cpu(process: int | str) -> float:
    """Return the seconds that a process's main thread has spent runnable, but waiting for a CPU."""
    statistics = Path(f"/proc/{process}/schedstat")
    return int(statistics.read_text().split()[1]) / 1e9 if statistics.exists() else 0


def stop(worker: subprocess.Popen[str]) -> tuple[int, str]:
    """Send SIGTERM, and return the exit status and the log.

    After the deadline, a script still has to finalize the interpreter. That needs little CPU time, but a busy machine
    can stretch it to seconds. So the time that the worker or this test waits for a CPU does not count.
    """

    def now() -> float:
        return time.monotonic() - max(time_without_a_cpu(process) - before[process] for process in before)

    before = {process: time_without_a_cpu(process) for process in (worker.pid, "thread-self")}
    started_at = now()
    worker.send_signal(signal.SIGTERM)
    # Leave the worker a zombie, whose statistics can still be read.
    until(lambda: os.waitid(os.P_PID, worker.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT))
    duration = now() - started_at
    _, log = worker.communicate(timeout=WAIT_TIMEOUT)
    # The templates in `deploy` allow five more seconds.
    assert duration < 0.5 + SHUTDOWN_TIMEOUT + 5
    return worker.returncode, log


def patient_url(network: Proxy) -> str:
    return f"{network.url}{'&' if '?' in network.url else '?'}socket_timeout={FOREVER}"


@pytest.mark.parametrize(
    ("engine", "program"), [("postgresql", COMMAND), ("postgresql", SCRIPT), ("valkey", SCRIPT)], indirect=["engine"]
)
def test_worker_that_is_cut_off_exits_in_time(store: rota.Store, url: str, start: Start, program: list[str]) -> None:
    job_ids = store.queue("q").enqueue_many(["finish", "call the store"])
    with proxy(url) as network:
        worker = start(program, patient_url(network), job_ids)
        network.silent = True
        status, log = stop(worker)

    assert status == 0
    assert f"settlement_failed queue=q count=2 job_ids=[{job_ids[0]}," in log
    assert "Exiting now" not in log


@pytest.mark.parametrize("engine", ["postgresql", "valkey"], indirect=True)
def test_outcome_is_stored_through_a_new_connection(store: rota.Store, url: str, start: Start) -> None:
    queue = store.queue("q", keep_done=60)
    job_id = queue.enqueue("finish")
    with proxy(url) as network:
        worker = start(SCRIPT, patient_url(network), [job_id], GRACE="None")
        network.freeze()
        stop(worker)

    assert record(queue, job_id).state == "done"


@SQLITE
@pytest.mark.parametrize(("program", "cleanup", "status"), [(SCRIPT, "waits", 0), (COMMAND, "blocks", 1)])
def test_hung_resource_does_not_delay_the_exit(
    store: rota.Store, url: str, start: Start, program: list[str], cleanup: str, status: int
) -> None:
    worker = start(program, url, [store.queue("q").enqueue("finish")], CLEANUP=cleanup)

    assert stop(worker)[0] == status
    assert store.queue("q").jobs() == []


SLOW_LOG_HANDLER = """
import logging.handlers
import rota.cli.apps

class SlowHandler(logging.handlers.MemoryHandler):
    def flush(self):
        time.sleep(0.2)
        super().flush()

logging.getLogger("rota").addHandler(SlowHandler(1000, logging.CRITICAL, logging.FileHandler("shipped.log")))
rota.cli.apps._LOG_FLUSH_TIMEOUT *= 1000  # The flush must fit even on a busy machine.
"""


@SQLITE
def test_exit_at_the_deadline_waits_for_the_logs_to_be_flushed(
    store: rota.Store, url: str, start: Start, tmp_path: Path
) -> None:
    (tmp_path / "shop.py").write_text(SHOP + SLOW_LOG_HANDLER)

    stop(start(COMMAND, url, [store.queue("q").enqueue("finish")], CLEANUP="blocks"))

    assert "Exiting now" in (tmp_path / "shipped.log").read_text()
