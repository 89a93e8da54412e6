"""The pytest plugin with the fixtures ``rota_store``, ``rota_clock`` and ``rota_url``::

    def test_a_mail_is_sent_after_an_hour(rota_store, rota_clock):
        rota_store.queue("mails").enqueue({"to": "ada@example.org"}, delay=3600)
        rota_clock.advance(3600)
        assert rota_store.queue("mails").claim_one().payload == {"to": "ada@example.org"}

The option ``rota_url`` in the settings of pytest, or a fixture with this name, chooses another engine.

Pytest loads this module in every environment with Rota, so it imports nothing else until a fixture is used.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from rota import Store
    from rota.testing import ManualClock

# Without this, the tests of the conformance suite would fail without showing the values that they compared.
pytest.register_assert_rewrite("conformance.suite")


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the option ``rota_url``."""
    parser.addini("rota_url", "URL of the store behind the rota_store fixture", default="memory://?codec=json")


@pytest.fixture
def rota_url(request: pytest.FixtureRequest) -> str:
    """The URL of ``rota_store``. By default, it refuses all payloads that a database would refuse."""
    return str(request.config.getini("rota_url"))


@pytest.fixture
def rota_clock() -> ManualClock:
    """The clock of ``rota_store``. It stands still until the test moves it."""
    from rota.testing import ManualClock

    return ManualClock()


@pytest.fixture
def rota_store(rota_url: str, rota_clock: ManualClock) -> Iterator[Store]:
    """An empty store with ``rota_clock``. ``rota_store.as_async()`` has its async calls."""
    import rota
    from rota.testing.apps import check_empty

    with rota.open(rota_url, clock=rota_clock, migrate=True) as store:
        check_empty(store, "rota_store")
        yield store
    # The test may have closed its own store.
    with rota.open(rota_url, clock=rota_clock) as store:
        store.session.engine.transfer.clear()
