"""An error about a misplaced setting does not show the password in it."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from typing import Any

import pytest
import redis
from celery import Celery

import rota
import rota.contrib.celery

SECRET = "hunter2"
DATABASE = {"HOST": "127.0.0.1", "PASSWORD": SECRET}
MISPLACED = pytest.mark.parametrize("value", [DATABASE, str(DATABASE), [DATABASE]], ids=["dict", "str", "list"])


def report(call: Callable[[], object]) -> str:
    with pytest.raises((TypeError, ValueError, rota.RotaError)) as caught:
        call()
    return "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("url", [DATABASE, str(DATABASE), SECRET, f"host=db, {SECRET}"], ids=range(4))
def test_url(url: Any) -> None:
    assert SECRET not in report(lambda: rota.open(url))


def test_misspelled_scheme_is_still_shown() -> None:
    assert "postgress://shop:***@127.0.0.1" in report(lambda: rota.open(f"postgress://shop:{SECRET}@127.0.0.1/shop"))


@MISPLACED
@pytest.mark.parametrize(
    ("url", "option"),
    [
        *[("memory://", option) for option in ("codec", "clock", "rng", "max_payload_bytes", "create")],
        *[("redis://127.0.0.1:1", option) for option in ("prefix", "durability", "pool_size", "socket_timeout")],
        *[("postgresql://127.0.0.1:1/shop", option) for option in ("schema", "listen_url")],
    ],
)
def test_store_option(url: str, option: str, value: object) -> None:
    assert SECRET not in report(lambda: rota.open(url, **{option: value}))


@MISPLACED
@pytest.mark.parametrize("option", ["atomic", "highest_first", "lease", "queue_order_strategy"])
def test_celery_option(option: str, value: object) -> None:
    app = Celery(broker="rota+memory://", broker_transport_options={option: value}, set_as_current=False)
    assert SECRET not in report(lambda: app.connection().transport)


def test_passwords_of_a_sentinel_client_are_masked(monkeypatch: pytest.MonkeyPatch) -> None:
    def discover_master(sentinel: redis.Sentinel, name: str) -> None:
        # What redis-py 6.4 reports.
        raise redis.sentinel.MasterNotFoundError(f"No master found: {sentinel.sentinel_kwargs['password']}")

    monkeypatch.setattr(redis.Sentinel, "discover_master", discover_master)
    sentinel = redis.Sentinel([("127.0.0.1", 1)], sentinel_kwargs={"password": SECRET})
    text = report(lambda: rota.open(sentinel.master_for("primary"), connect_timeout=0.01).queues())
    assert "No master found: ***" in text
    assert SECRET not in text
