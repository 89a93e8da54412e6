"""A client for the worker's health server."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection
from typing import Any

from prometheus_client.parser import text_string_to_metric_families

import rota
from support.wait import WAIT_TIMEOUT, until

Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


def get(address: tuple[str, int], path: str, method: str = "GET") -> tuple[int, dict[str, str], str]:
    """Return a response's status, headers and body."""
    with closing(HTTPConnection(*address, timeout=WAIT_TIMEOUT)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, dict(response.getheaders()), response.read().decode()


def address_of(app: rota.App) -> tuple[str, int]:
    """Wait for the health server and return its address."""
    address: tuple[str, int] = until(lambda: app.health_address)
    return address


def samples(text: str) -> Samples:
    """Parse a metrics page."""
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def value(page: Samples, name: str, /, **labels: Any) -> float:
    """Return one sample's value."""
    return page[name, frozenset(labels.items())]
