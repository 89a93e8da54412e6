"""The conformance suite on the memory engine."""

from __future__ import annotations

import itertools

import pytest

from conformance.suite import *  # noqa: F403

_names = itertools.count()


@pytest.fixture
def rota_url() -> str:
    return f"memory://conformance-{next(_names)}?codec=json"
