"""The conformance suite on the PostgreSQL engine."""

from __future__ import annotations

import pytest

from conformance.suite import *  # noqa: F403


@pytest.fixture
def rota_url(warm_postgres_url: str) -> str:
    return warm_postgres_url
