"""`rota demo --web`: run the sample shop's workers and its dashboard."""

from __future__ import annotations

import os
import shutil
import socket
import sys
import tempfile
import time
from importlib import import_module
from pathlib import Path

from rota.cli import output
from rota.cli.demo.history import create_history
from rota.cli.errors import CommandError, ExitCode
from rota.cli.supervisor import Supervisor
from rota.client.urls import StoreUrl

_WORKERS = ("worker-1", "worker-2")
_POLL_INTERVAL = 0.1


def choose_port(given: int | None, default: int) -> int:
    """Return the user's port, or else the default one if it is free, or else 0 for any."""
    if given is not None and not _is_free(given):
        raise CommandError(f"cannot listen on port {given}: choose another --port")
    return given if given is not None else default if _is_free(default) else 0


def run(url: str, port: int) -> int:
    """Run the demo until Ctrl-C."""
    # Work on a copy, so that tracebacks point to a file that the user can edit.
    directory = Path(tempfile.mkdtemp(prefix="rota-"), "shop")
    directory.mkdir()
    shutil.copy(Path(__file__).with_name("shop.py"), directory)
    location = StoreUrl(url)
    os.chdir(directory)
    sys.path.insert(0, str(directory))
    environment = os.environ | {"ROTA_URL": location.resolve(), "ROTA_APP": ""}

    output.echo("Generating a week of history for a sample shop.")
    create_history(location.resolve(), import_module("shop"))
    with Supervisor() as supervisor:
        for name in _WORKERS:
            with open(f"{name}.log", "wb") as log:
                supervisor.start(name, "worker", "shop", "--worker", name, "--grace", "1", env=environment, stderr=log)
        output.echo(f"Started {len(_WORKERS)} workers. Their code and logs are in {directory}")
        output.echo("Open the link below, and press Ctrl-C to stop.")
        output.echo()
        supervisor.start("the dashboard", "web", "--port", str(port), env=environment)
        while supervisor.received_signal is None:
            supervisor.check()
            time.sleep(_POLL_INTERVAL)
    return ExitCode.OK


def _is_free(port: int) -> bool:
    try:
        socket.create_server(("127.0.0.1", port)).close()
    except OSError:
        return False
    return True
