"""Where the items of a split micro-batch are decoded again. Contract: K13."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any

from pydantic import BaseModel

import rota
from support.wait import until
from support.workers import MEMORY, is_empty

SESSION = threading.local()


class Order(BaseModel):
    number: int

    def model_post_init(self, context: Any) -> None:
        if threading.current_thread() is not threading.main_thread():
            assert SESSION.is_open


@MEMORY
def test_items_are_decoded_again_in_their_jobs_threads(store: rota.Store, running: Any) -> None:
    app, shipped = rota.App(store), list[int]()

    @app.around
    def session() -> Iterator[None]:
        SESSION.is_open = True
        yield

    @app.microbatch(size=4, wait=60)
    def ship(orders: list[Order]) -> None:
        if any(order.number == 2 for order in orders):
            raise rota.Fail("no address")
        shipped.extend(order.number for order in orders)

    app.enqueue_many([ship.item(Order(number=number)) for number in range(4)])
    running(app)
    until(lambda: is_empty(store.queue()))
    assert (sorted(shipped), store.queue().stats().dead) == ([0, 1, 3], 1)
