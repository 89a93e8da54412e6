"""Passwords, including those that a function supplies for each new connection."""

from __future__ import annotations

import logging
import os
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import rota
from support import postgres, valkey
from support.wait import WAIT_TIMEOUT, until


class Account(NamedTuple):
    url: str
    set_password: Callable[[str], None]
    """Changes the password and closes the user's connections."""


def postgres_account() -> Iterator[Account]:
    def set_password(password: str) -> None:
        server.execute(f"ALTER ROLE shop PASSWORD '{password}'")
        server.execute("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = 'shop'")

    with closing(postgres.Server(settings=("password_encryption=scram-sha-256",))) as server:
        rota.open(server.dsn(), create=True).close()
        server.execute("CREATE ROLE shop LOGIN SUPERUSER")
        server.stop()
        (server.data / "pg_hba.conf").write_text("host all shop all scram-sha-256\nhost all all all trust\n")
        server.start()
        yield Account(server.dsn().replace("postgres@", "shop@"), set_password)


def valkey_account() -> Iterator[Account]:
    def set_password(password: str) -> None:
        server.execute("ACL", "SETUSER", "shop", "on", "resetpass", f">{password}", "~*", "&*", "+@all")
        server.execute("CLIENT", "KILL", "USER", "shop")

    with closing(valkey.Server()) as server:
        yield Account(server.url(1).replace("//", "//shop@"), set_password)


@pytest.fixture(scope="module", params=[postgres_account, valkey_account])
def account(request: pytest.FixtureRequest) -> Iterator[Account]:
    yield from request.param()


def test_ways_to_pass_a_password(account: Account) -> None:
    account.set_password("p@ss:#1")
    for url in account.url.replace("shop@", "shop:p%40ss%3A%231@"), account.url.replace("shop@", "shop:p@ss:#1@"):
        with rota.open(url) as store:
            assert "ss%3A" not in f"{store!r} {store.diagnostics()}"
    rota.open(account.url, password="p@ss:#1").close()


def test_wrong_password_at_startup_is_a_permanent_error(account: Account) -> None:
    account.set_password("right")
    with pytest.raises(rota.EngineUnavailable, match="password") as caught:
        rota.open(account.url, password="wrong")

    assert caught.value.permanent


def lock_out(account: Account, store: rota.Store, password: str) -> rota.EngineUnavailable:
    """Return the store's error after a password change, which is repeated if it misses a connection being opened."""

    def attempt() -> rota.EngineUnavailable | None:
        account.set_password(password)
        try:
            store.queue("mail").stats()
        except rota.EngineUnavailable as error:
            return error
        return None

    return until(attempt)


def once_connected(call: Callable[[], Any]) -> Any:
    """Return a call's result. A connection attempt with the old password may still be in progress, and fail it."""

    def attempt() -> Any:
        with suppress(rota.EngineUnavailable):
            return call()

    return until(attempt)


def test_password_function_is_called_for_each_connection(account: Account, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    account.set_password(token := "token-1")
    with rota.open(account.url, password=lambda: token) as store:
        error = lock_out(account, store, "token-2")
        assert not error.permanent

        token = "token-2"
        listener = once_connected(lambda: store.listen("news", timeout=WAIT_TIMEOUT))
        with store.transaction() as tx:
            tx.notify("news", "rotated")
        assert next(listener) == "rotated"
    assert "token-" not in "".join(traceback.format_exception(error)) + caplog.text


def test_store_recovers_after_the_password_function_fails(account: Account) -> None:
    vault = {"shop": "token"}
    account.set_password("token")
    with rota.open(account.url, password=lambda: vault["shop"]) as store:
        queue = store.queue("recovery")
        queue.enqueue("job")
        vault.clear()
        assert "password function raised KeyError" in str(lock_out(account, store, "token"))

        vault["shop"] = "token"
        assert once_connected(queue.stats).pending == 1


def test_invalid_password_functions(account: Account) -> None:
    async def fetch() -> str:
        return "token"

    with pytest.raises(TypeError, match="synchronous function"):
        rota.open(account.url, password=fetch)
    with pytest.raises(rota.EngineUnavailable, match="must return a str, got NoneType"):
        rota.open(account.url, password=lambda: None)


APP = """
import rota

app = rota.App(password=lambda: "token")

@app.task(processes=True, max_attempts=1)
def parent() -> None:
    child.enqueue()

@app.task
def child() -> None:
    app.stop()
"""


@pytest.mark.long
def test_password_function_works_in_task_processes(account: Account, tmp_path: Path) -> None:
    account.set_password("token")
    (tmp_path / "shop.py").write_text(APP)
    command = [sys.executable, "-c", "import shop; shop.parent.enqueue(); shop.app.run()"]

    subprocess.run(command, cwd=tmp_path, env=os.environ | {"ROTA_URL": account.url}, check=True, timeout=WAIT_TIMEOUT)
