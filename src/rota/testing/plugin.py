"""A pytest plugin that provides the fixtures `rota_store`, `rota_clock` and `rota_url`::

    def test_a_mail_is_sent_after_an_hour(rota_store, rota_clock):
        rota_store.queue("mails").enqueue({"to": "ada@example.org"}, delay=3600)
        rota_clock.advance(3600)
        assert rota_store.queue("mails").claim_one().payload == {"to": "ada@example.org"}

To use another engine, set the `rota_url` ini option or override the fixture of that name.

pytest loads this module wherever Rota is installed, so imports are deferred until a fixture is used.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from rota.client.stores import Store
    from rota.testing import ManualClock


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the `rota_url` ini option."""
    parser.addini("rota_url", "URL of the store behind the rota_store fixture", default="memory://?codec=json")


@pytest.fixture
def rota_url(request: pytest.FixtureRequest) -> str:
    """The URL of `rota_store`. The default is in memory, but validates payloads like a database."""
    return str(request.config.getini("rota_url"))


@pytest.fixture
def rota_clock() -> ManualClock:
    """The manual clock that `rota_store` uses."""
    from rota.testing import ManualClock

    return ManualClock()


@pytest.fixture
def rota_store(rota_url: str, rota_clock: ManualClock) -> Iterator[Store]:
    """An empty store that uses `rota_clock`. In async tests, call `rota_store.as_async()`."""
    from rota.client.connect import open as open_store
    from rota.testing.apps import check_empty, check_named

    with open_store(check_named(rota_url, "rota_store"), clock=rota_clock, migrate=True) as store:
        check_empty(store, "rota_store")
        yield store
    # Reopen it, because the test may have closed it.
    with open_store(rota_url, clock=rota_clock) as store:
        store.session.engine.transfer.clear()
