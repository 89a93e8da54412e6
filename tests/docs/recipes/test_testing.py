"""The recipes in the guide to testing."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import rota

from .helpers import SHOP, make_environment, read_block

TESTS_THAT_ENQUEUE_OUTSIDE_THE_FIXTURE = """
import unittest
import pytest
from shop import app, send_welcome

webhooks = app.store.queue("webhooks")

@pytest.fixture(scope="module")
def user():
    send_welcome.enqueue()

def test_order(user, jobs):
    webhooks.enqueue("paid")
    assert jobs.enqueued() == []

class Users(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        send_welcome.enqueue()

    def test_nothing(self): ...
"""


@pytest.mark.long
def test_the_conftest_keeps_wider_fixtures_out_of_the_real_store(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(read_block("guides/testing.md", "# conftest.py"))
    (tmp_path / "shop.py").write_text(SHOP)
    (tmp_path / "test_shop.py").write_text(TESTS_THAT_ENQUEUE_OUTSIDE_THE_FIXTURE)
    url = f"sqlite:///{tmp_path}/real.db"
    environment = make_environment({"ROTA_URL": url})

    with rota.open(url) as store:
        subprocess.run([sys.executable, "-m", "pytest", "-q"], cwd=tmp_path, env=environment, check=True, timeout=120)

        assert [job for name in store.queues() for job in store.queue(name).jobs()] == []


@pytest.mark.long
@pytest.mark.parametrize("has_own_url", [False, True])
@pytest.mark.parametrize("task_works", [False, True])
def test_the_real_worker_runs_only_the_tests_jobs(tmp_path: Path, has_own_url: bool, task_works: bool) -> None:
    url = f"sqlite:///{tmp_path}/real.db"
    for name in ("shop.py", "conftest.py", "test_worker.py"):
        source = read_block("guides/testing.md", f"# {name}")
        source = source.replace("rota.App()", f"rota.App({url!r})") if has_own_url else source
        (tmp_path / name).write_text(source if task_works else source.replace("yield []", "yield None"))
    environment = make_environment({} if has_own_url else {"ROTA_URL": url})

    with rota.open(url) as store:
        rota.App(store).by_name("send_receipt").enqueue(order=1)
        test = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, env=environment, check=False, timeout=120)

        assert test.returncode == (pytest.ExitCode.OK if task_works else pytest.ExitCode.TESTS_FAILED)
        assert [(job.state, job.attempts) for job in store.queue().jobs()] == [("pending", 0)]
