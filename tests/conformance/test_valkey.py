"""The conformance suite on the Valkey engine."""

from __future__ import annotations

import pytest

from conformance.suite import *  # noqa: F403


@pytest.fixture
def rota_url(valkey_url: str) -> str:
    return valkey_url
