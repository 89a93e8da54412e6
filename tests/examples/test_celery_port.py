"""The same module with Celery and with Rota."""

from __future__ import annotations

import re
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from typing import Any

import pytest

from .programs import EXAMPLES, until

FOLDER = EXAMPLES / "celery_port"
WEEK = 7 * 86400


class Services:
    """Fake external services. The first payment fails."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, Any]] = []

    def post(self, path: str, **fields: Any) -> dict[str, int]:
        self.requests.append((path, fields.get("text")))
        if len(self.requests) == 1:
            raise ConnectionError("the payment gateway timed out")
        return {"orders": 3}


@pytest.fixture
def services(monkeypatch: pytest.MonkeyPatch) -> Services:
    monkeypatch.syspath_prepend(FOLDER)
    services = Services()
    for name in ("shop_celery", "shop_rota"):
        monkeypatch.setattr(import_module(name), "post", services.post)
    return services


ORDER = [("payments", None), ("payments", None), ("mails", "Order 17 is paid."), ("mails", "How do you like order 17?")]


def test_celery_version(services: Services) -> None:
    shop = import_module("shop_celery")
    shop.app.conf.task_always_eager = True

    shop.place_order(17, 995, "ada@example.org")
    assert services.requests == ORDER
    assert shop.show_report("June") == {"orders": 3}


def test_rota_version(services: Services) -> None:
    shop = import_module("shop_rota")

    with shop.app.testing() as jobs:
        shop.place_order(17, 995, "ada@example.org")
        assert shop.app.drain(raises=False) == 1
        jobs.clock.advance(10)
        assert shop.app.drain() == 2
        jobs.clock.advance(WEEK)
        assert shop.app.drain() == 1
        assert services.requests == ORDER

        with ThreadPoolExecutor() as pool:
            report = pool.submit(shop.show_report, "June")
            until(shop.app.drain)
            assert report.result(30) == {"orders": 3}


def test_each_line_that_uses_celery_becomes_one_line() -> None:
    old, new = ((FOLDER / name).read_text(encoding="utf-8").splitlines() for name in ("shop_celery.py", "shop_rota.py"))

    for before, after in zip(old, new, strict=True):
        assert (before != after) == bool(
            re.search(r"celery|shared_task|\.delay\(|\.apply_async\(", before, re.IGNORECASE)
        )
