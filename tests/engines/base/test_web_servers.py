"""Enqueueing under real web servers."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import rota
from support.wait import WAIT_TIMEOUT

pytestmark = pytest.mark.long

UWSGI = "pyuwsgi --http-socket fd://{fd} --module web_app:wsgi --need-app --master --processes 3"
GUNICORN = "gunicorn web_app:wsgi --bind fd://{fd} --workers 2"
SERVERS = {
    "uwsgi": UWSGI,
    "uwsgi-without-master": UWSGI.replace(" --master", ""),
    "uwsgi-threads": f"{UWSGI} --threads 2",
    "gunicorn-sync": f"{GUNICORN} --preload",
    "gunicorn-gthread": f"{GUNICORN} --preload --threads 4",
    "gunicorn-gevent": f"{GUNICORN} --worker-class gevent",
    "gunicorn-gevent-preload": f"{GUNICORN} --worker-class gevent --preload",
    "uvicorn": "uvicorn web_app:asgi --fd {fd} --workers 2 --lifespan off",
}


@pytest.mark.parametrize("name", SERVERS)
def test_each_request_gets_its_own_job(url: str, name: str) -> None:
    def request(path: str) -> int:
        with closing(HTTPConnection(*address, timeout=WAIT_TIMEOUT)) as connection:
            connection.request("GET", path)
            return int(connection.getresponse().read())

    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        program, *arguments = SERVERS[name].format(fd=listener.fileno()).split()
        server = subprocess.Popen(
            [Path(sysconfig.get_path("scripts"), program), *arguments],
            cwd=Path(__file__).parent,
            env=os.environ | {"ROTA_URL": url},
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
    paths = [f"/order/{number}/" for number in range(200)]
    try:
        with ThreadPoolExecutor(12) as threads:
            ids = list(threads.map(request, paths))
    finally:
        os.killpg(server.pid, signal.SIGKILL)
        server.wait()

    with rota.open(url) as store:
        payloads = {job.id: str(job.payload) for job in store.queue("default").jobs(limit=1000)}
    assert [path for path, job_id in zip(paths, ids, strict=True) if path not in payloads[job_id]] == []
