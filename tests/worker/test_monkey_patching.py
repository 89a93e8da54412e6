"""Processes that gevent or eventlet has monkey patched. Contract: K18."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import rota
from support.scripts import run_python, write_files
from support.wait import WAIT_TIMEOUT
from support.workers import SQLITE, is_empty, record

pytestmark = SQLITE

GEVENT = "import gevent.monkey; gevent.monkey.patch_all()"
EVENTLET = "import eventlet; eventlet.monkey_patch()"
PATCHES = pytest.mark.parametrize(
    "patch", [GEVENT, pytest.param(EVENTLET, marks=pytest.mark.long)], ids=["gevent", "eventlet"]
)

SHOP = """
import rota

app = rota.App({url!r}, modules=["library"])

@app.task
def greet() -> None:
    print("hello")
"""
WORKERS = {
    "patched first": ["-c", "import library, shop; shop.app.run(burst=True)"],
    "command": ["-m", "rota", "worker", "shop", "--burst"],
    "arun": ["-c", "import asyncio, shop; asyncio.run(shop.app.arun(burst=True))"],
}


def assert_refused(directory: Path, *arguments: str) -> None:
    command = [sys.executable, *arguments]
    process = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=WAIT_TIMEOUT, check=False)
    assert process.returncode == 1
    assert "a worker needs real threads" in process.stderr


@pytest.mark.long
@PATCHES
@pytest.mark.parametrize("worker", WORKERS)
def test_patched_worker_claims_no_job(store: rota.Store, url: str, tmp_path: Path, patch: str, worker: str) -> None:
    write_files(tmp_path, {"shop.py": SHOP.format(url=url), "library.py": patch})
    job_id = store.queue().enqueue({}, name="greet")

    assert_refused(tmp_path, *WORKERS[worker])

    job = record(store.queue(), job_id)
    assert (job.state, job.attempts) == ("pending", 0)


@pytest.mark.long
@PATCHES
def test_worker_runs_if_only_the_web_process_patches(store: rota.Store, url: str, tmp_path: Path, patch: str) -> None:
    """This is the error's advice. The worker may still import gevent or eventlet."""
    files = {
        "shop.py": SHOP.format(url=url),
        "library.py": patch.partition(";")[0],
        "wsgi.py": f"{patch}; import shop; shop.greet.enqueue()",
    }
    write_files(tmp_path, files)
    run_python(tmp_path, "wsgi.py")

    assert run_python(tmp_path, *WORKERS["command"]) == "hello\n"
    assert is_empty(store.queue())


@pytest.mark.long
def test_worker_is_refused_if_gevent_patches_only_threads(url: str, tmp_path: Path) -> None:
    write_files(tmp_path, {"shop.py": SHOP.format(url=url), "library.py": GEVENT.replace("patch_all", "patch_thread")})

    assert_refused(tmp_path, *WORKERS["patched first"])


@pytest.mark.long
def test_patched_process_can_drain(url: str, tmp_path: Path) -> None:
    write_files(tmp_path, {"shop.py": SHOP.format(url=url), "library.py": GEVENT})

    assert run_python(tmp_path, "-c", "import library, shop; shop.greet.enqueue(); shop.app.drain()") == "hello\n"


@pytest.mark.long
def test_djangos_command_refuses_a_task_module_that_patches(url: str, tmp_path: Path) -> None:
    backend = {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": {"url": url, "modules": ["library"]}}
    apps = ["rota.contrib.django"]
    settings = f"INSTALLED_APPS = {apps}; TASKS = dict(default={backend})"
    write_files(tmp_path, {"settings.py": settings, "library.py": GEVENT})

    assert_refused(tmp_path, "-m", "django", "rota_worker", "--settings", "settings", "--skip-checks", "--burst")
