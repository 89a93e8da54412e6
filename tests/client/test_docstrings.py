"""The examples in the client's docstrings work."""

from __future__ import annotations

import doctest
from typing import Any

import pytest

import rota


@pytest.mark.parametrize(
    "subject", [rota.open, rota.Queue, rota.Transport, rota.InMemoryTransport, rota.Transaction, rota.types.Schedules]
)
def test_example(subject: Any) -> None:
    with rota.open("memory://") as store:
        namespace = {"rota": rota, "store": store}
        example = doctest.DocTestParser().get_doctest(subject.__doc__, namespace, subject.__name__, None, None)
        results = doctest.DocTestRunner().run(example)

    assert results.attempted > 0
    assert results.failed == 0
