"""`rota demo`."""

from __future__ import annotations

import re
import signal
import socket
from contextlib import suppress
from urllib.error import URLError
from urllib.request import HTTPCookieProcessor, build_opener

import psutil
import pytest

from rota.cli.errors import ExitCode
from support.cli import Shell, is_alive
from support.wait import WAIT_TIMEOUT, until


@pytest.mark.long
def test_no_job_is_lost_and_the_suggested_command_works(shell: Shell) -> None:
    shell.env["ROTA_URL"] = "sqlite:///production.db"

    result = shell.run("demo")

    assert result.code == ExitCode.OK, result
    assert "SIGKILL" in result.out
    assert "jobs_redelivered" not in result.err
    assert " 0 jobs were lost" in result.out
    assert " 0 jobs ran out of order" in result.out
    assert not (shell.directory / "production.db").exists()
    (command,) = re.findall(r"^  (rota jobs .*)$", result.out, re.MULTILINE)
    assert "durability=normal" in command
    assert {job["state"] for job in shell.line(f"{command} --json").json} == {"done"}


@pytest.mark.long
def test_interrupted_demo_stops_its_workers(shell: Shell) -> None:
    demo = shell.start("demo")
    children = psutil.Process(demo.pid).children
    until(lambda: len(children()) == 4)
    workers = [child.pid for child in children()]

    demo.terminate()
    demo.communicate(timeout=WAIT_TIMEOUT)

    assert demo.returncode == 128 + signal.SIGTERM
    assert not any(map(is_alive, workers))


@pytest.mark.long
def test_dashboard_demo_runs_until_ctrl_c(shell: Shell) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        assert "choose another --port" in shell.run("demo", "--web", "--port", port).err
    demo = shell.start("demo", "--web", "--port", port)
    children = psutil.Process(demo.pid).children
    address = next(line.strip() for line in demo.stdout if line.startswith("http"))
    programs = [child.pid for child in children()]
    assert len(programs) == 3
    assert f":{port}/" in address
    browser = build_opener(HTTPCookieProcessor())

    def loads() -> bool:
        with suppress(ConnectionError, URLError):
            return browser.open(address, timeout=WAIT_TIMEOUT).status == 200

    until(loads)
    logs = list(shell.directory.glob("rota-*/shop/*.log"))
    until(lambda: ["queue_registered" in log.read_text() for log in logs] == [True, True])
    demo.send_signal(signal.SIGINT)
    demo.communicate(timeout=WAIT_TIMEOUT)

    assert demo.returncode == ExitCode.OK
    assert not any(map(is_alive, programs))
