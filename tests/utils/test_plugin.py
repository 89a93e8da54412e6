"""The pytest plugin in a project that uses Rota."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

import rota
from support.scripts import shell_environment

TESTS = """
import pytest

def test_the_url_of_the_settings(rota_store, rota_clock):
    assert "from-the-settings" in repr(rota_store)
    queue = rota_store.queue()
    assert queue.get_job(queue.enqueue(1)).enqueued_at == rota_clock.now()

class TestOwnFixture:
    @pytest.fixture
    def rota_url(self, tmp_path):
        return f"sqlite:///{tmp_path}/own.db"

    def test_own_url(self, rota_store):
        assert "own.db" in repr(rota_store)

@pytest.mark.parametrize("rota_url", [None])
def test_a_missing_url_does_not_select_the_real_store(request, rota_url):
    with pytest.raises(TypeError, match="rota_store needs the URL of a test store"):
        request.getfixturevalue("rota_store")
"""


def run(*arguments: str, folder: Path) -> None:
    command = [sys.executable, *arguments]
    ended = subprocess.run(command, cwd=folder, env=shell_environment(), capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr


@pytest.mark.long
def test_the_url_can_be_changed(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nrota_url = memory://from-the-settings\n")
    (tmp_path / "test_mine.py").write_text(TESTS)

    run("-m", "pytest", "-p", "no:cacheprovider", folder=tmp_path)


@pytest.mark.long
def test_a_new_database_gets_its_tables(tmp_path: Path, empty_postgres_url: str) -> None:
    (tmp_path / "pytest.ini").write_text(f"[pytest]\nrota_url = {empty_postgres_url}\n")
    (tmp_path / "test_mine.py").write_text("""
import psycopg
import rota

def test_app(rota_url):
    with rota.App().testing(rota_url) as jobs:
        jobs.store.queue().enqueue(1)
    with psycopg.connect(rota_url) as connection:
        connection.execute("DROP SCHEMA rota CASCADE")

def test_store(rota_store):
    rota_store.queue().enqueue(1)
""")

    run("-m", "pytest", "-p", "no:cacheprovider", folder=tmp_path)


@pytest.mark.long
def test_each_test_has_an_empty_store(tmp_path: Path) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\nrota_url = sqlite:///test.db\n")
    (tmp_path / "test_mine.py").write_text("""
import pytest

@pytest.mark.parametrize("limit", [1, 2])
def test_mine(rota_store, limit):
    queue = rota_store.queue("mails", max_running_per_group=limit)
    queue.enqueue("hello", unique_key="hello")
    queue.pause("ada")
    assert queue.claim_one().payload == "hello"
    rota_store.close()
""")

    run("-m", "pytest", "-p", "no:cacheprovider", folder=tmp_path)


def test_the_plugin_imports_little(tmp_path: Path) -> None:
    code = """
import sys, pytest
before = set(sys.modules)
import rota.testing.plugin
assert not {"asyncio", "sqlite3", "conformance.suite"} & (sys.modules.keys() - before)
"""
    run("-c", code, folder=tmp_path)


def test_parallel_tests_are_warned_about_a_shared_database(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    url = f"sqlite:///{tmp_path}/test.db"
    with rota.open(url) as store:
        store.queue("mails").enqueue("of another test")
    monkeypatch.setenv("PYTEST_XDIST_WORKER", "gw1")
    with pytest.raises(ValueError, match="need a database each"), rota.App().testing(url):
        pass
