"""FastAPI with SQLAlchemy's async sessions, and workers that are killed: real processes, and real HTTP."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
import pytest

import rota
from support.ports import reserve_port

from .programs import Example, Response, http, until

APP = "uvicorn shop:app --port 8000"
WORKER = "rota worker shop"
# The task of the example, in a worker that hangs before or after its ack, but always before the commit.
STUCK = """
import asyncio

import rota
import shop

app = shop.tasks
app.queue("mails", visibility=1)
ack = rota.CurrentJob.aack


async def hang(job, *, tx=None):
    if "{where}" == "after the ack":
        await ack(job, tx=tx)
    print("hangs", flush=True)
    await asyncio.sleep(3600)


rota.CurrentJob.aack = hang
"""
# Refuses an order at the commit, after everything else has succeeded.
REFUSE_LATE = """
CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'refused'; END $$;
CREATE CONSTRAINT TRIGGER late AFTER INSERT ON orders DEFERRABLE INITIALLY DEFERRED
    FOR EACH ROW WHEN (NEW.customer = 'eve') EXECUTE FUNCTION refuse()
"""


class Shop:
    """The running example on one engine."""

    def __init__(self, example: Example, engine: str, request: pytest.FixtureRequest) -> None:
        self.example = example
        self.url = f"sqlite:///{example.folder}/rota.db"
        if engine == "postgresql":
            self.url = example.environment["ROTA_URL"] = request.getfixturevalue("postgres_url")
        port = reserve_port()
        self.site = f"http://127.0.0.1:{port}/orders"
        self.app = example.start(APP, "--log-level", "warning", instead=str(port))
        until(lambda: http(f"{self.site}/1").status == 404)

    def order(self, customer: str, quantity: int) -> Response:
        return http(f"{self.site}?customer={customer}&quantity={quantity}", body=b"")

    def place(self, customer: str) -> int:
        response = self.order(customer, 1)
        assert response.status == 201, response
        id: int = json.loads(response.text)["id"]
        return id

    def confirmed(self, id: int) -> Any:
        return json.loads(http(f"{self.site}/{id}").text)["confirmed"]

    def waiting(self) -> list[Any]:
        with rota.open(self.url) as store:
            return [job.payload["number"] for job in store.queue("mails").jobs()]


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.long)])
def shop(example: Callable[[str], Example], request: pytest.FixtureRequest) -> Shop:
    return Shop(example("fastapi_sqlalchemy"), request.param, request)


@pytest.mark.long
def test_an_order_and_its_job_commit_together(shop: Shop) -> None:
    with ThreadPoolExecutor(4) as pool:
        refused = pool.map(lambda number: shop.order(f"refused{number}", 1000).status, range(12))
        orders = list(pool.map(lambda number: shop.place(f"customer{number}"), range(12)))
        assert set(refused) == {409}
    assert sorted(shop.waiting()) == sorted(orders)

    worker = shop.example.start(WORKER)
    until(lambda: not shop.waiting())
    assert [shop.confirmed(id) for id in orders] == [1] * len(orders)
    assert worker.stop() == 0
    assert "Dear refused" not in worker.output
    assert shop.app.stop() in (0, -15)
    assert shop.app.output == ""


@pytest.mark.long
def test_concurrent_writers_wait_instead_of_failing(
    example: Callable[[str], Example], request: pytest.FixtureRequest
) -> None:
    """Python's driver and SQLAlchemy's pool give up after some seconds by default."""
    shop = Shop(example("fastapi_sqlalchemy"), "sqlite", request)
    with ThreadPoolExecutor(20) as pool:
        with rota.open(shop.url) as store, store.transaction():
            orders = [pool.submit(shop.place, f"customer{number}") for number in range(20)]
            time.sleep(7)
        assert len({order.result() for order in orders}) == 20


@pytest.mark.long
def test_the_response_follows_the_commit(example: Callable[[str], Example], request: pytest.FixtureRequest) -> None:
    shop = Shop(example("fastapi_sqlalchemy"), "postgresql", request)
    with psycopg.connect(shop.url) as connection:
        connection.execute(REFUSE_LATE)
    assert shop.order("eve", 1).status == 500
    ada = shop.place("ada")
    assert shop.waiting() == [ada]


@pytest.mark.long
def test_the_order_is_updated_once_despite_worker_crashes(shop: Shop) -> None:
    order = shop.place("ada")
    for where in ("before the ack", "after the ack"):
        (shop.example.folder / "stuck.py").write_text(STUCK.replace("{where}", where), encoding="utf-8")
        stuck = shop.example.start(WORKER, instead="stuck")
        until(lambda stuck=stuck: "hangs" in stuck.output)
        stuck.process.kill()
        stuck.process.wait()
        assert shop.confirmed(order) == 0
    worker = shop.example.start(WORKER)
    until(lambda: not shop.waiting())
    assert shop.confirmed(order) == 1
    assert worker.stop() == 0
    assert worker.output.count("Dear ada") == 1
