"""Processes that are frozen, have their clock corrected, or keep opening stores."""

from __future__ import annotations

import time
from contextlib import ExitStack, closing

import pytest

import rota
from rota.engines.base import listener, server
from support.proxy import Proxy
from support.wait import until


def test_first_enqueue_after_a_freeze_does_not_use_a_forgotten_connection(
    network: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monotonic = time.monotonic
    with rota.open(network.url, socket_timeout=5) as store:
        queue = store.queue("mail")
        queue.stats()
        network.freeze()
        with monkeypatch.context() as patch:
            patch.setattr(time, "monotonic", lambda: monotonic() + 241)
            queue.enqueue("job")

        assert queue.stats().pending == 1


def test_listening_process_follows_a_step_of_its_own_clock(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Contract: C3."""
    monkeypatch.setattr(listener, "PING_INTERVAL", 0.01)
    time_ns = time.time_ns
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: time_ns() - 600 * 10**9)
        store = rota.open(url)

    with store, closing(store.listen("news")):
        until(lambda: abs(store.now() - time.time()) < 60)


@pytest.mark.parametrize("url", ["valkey"], indirect=True)
def test_listener_is_not_held_up_by_a_pooled_connection_that_went_silent(
    network: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "PING_INTERVAL", 0.01)
    monkeypatch.setattr(listener, "PING_TIMEOUT", 0.3)
    time_ns = time.time_ns
    with rota.open(network.url, socket_timeout=3600) as store, closing(store.listen("news")):
        # The listener receives nothing while it measures the clock, so a corrected step shows that it is free again.
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() - 600 * 10**9)
        until(lambda: abs(store.now() - time.time()) < 60)
        network.freeze()
        monkeypatch.setattr(time, "time_ns", time_ns)

        until(lambda: abs(store.now() - time.time()) < 60)


@pytest.fixture
def advice(caplog: pytest.LogCaptureFixture) -> pytest.LogCaptureFixture:
    server.open_stores.pop()  # Another test may have used up the process's warning.
    return caplog


def test_process_that_leaves_many_apps_open_is_warned_once(url: str, advice: pytest.LogCaptureFixture) -> None:
    apps = [rota.App(url) for _ in range(8)]
    for app in apps:
        app.store.queues()
        app.close()
    assert "one App per process" not in advice.text

    with ExitStack() as stack:
        for app in apps:
            stack.enter_context(closing(app)).store.queues()

    assert advice.text.count("one App per process") == 1


@pytest.mark.parametrize("url", ["valkey"], indirect=True)
def test_opening_each_tenants_store_twice_gets_no_warning(url: str, advice: pytest.LogCaptureFixture) -> None:
    with ExitStack() as stack:
        for tenant in [*range(8)] * 2:
            stack.enter_context(rota.open(url.partition("?")[0], prefix=f"tenant{tenant}"))

    assert "one App per process" not in advice.text
