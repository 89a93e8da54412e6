"""The conformance suite on a cluster of three Valkey servers."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from conformance.suite import *  # noqa: F403
from support.valkey import Cluster

pytestmark = pytest.mark.long


@pytest.fixture(scope="session")
def cluster() -> Iterator[Cluster]:
    cluster = Cluster()
    yield cluster
    cluster.close()


@pytest.fixture
def rota_url(cluster: Cluster) -> str:
    cluster.clear()
    return cluster.url()
