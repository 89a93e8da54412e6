"""Channels when the network or the server refuses them (X6)."""

from __future__ import annotations

import pytest

import rota
from support.proxy import proxy
from support.valkey import Server
from support.wait import until


@pytest.mark.parametrize("is_cut", [False, True])
def test_a_lost_connection_of_the_listener_is_replaced(
    valkey_url: str, monkeypatch: pytest.MonkeyPatch, is_cut: bool
) -> None:
    monkeypatch.setattr("rota.engines.base.listener.TEST_EVERY", 0.2)
    monkeypatch.setattr("rota.engines.base.listener.PATIENCE", 0.2)
    with proxy(valkey_url) as network, rota.open(network.url) as store, rota.open(valkey_url) as sender:
        listener = store.listen("news", timeout=60)
        network.silent = True
        if is_cut:
            network.cut()
        until(lambda: store.session.notifier.state != "listening")
        network.silent = False
        until(lambda: store.session.notifier.state == "listening")
        sender.notify("news", "back")
        assert next(listener) == "back"


def test_a_user_without_a_right_to_channels_cannot_listen(valkey_server: Server, valkey_url: str) -> None:
    valkey_server.execute("ACL", "SETUSER", "deaf", "on", ">secret", "~*", "+@all", "resetchannels")
    with rota.open(valkey_url.replace("//", "//deaf:secret@")) as store:
        with pytest.raises(rota.EngineUnavailable, match="NOPERM") as caught:
            store.listen("news")
        assert caught.value.lasting
