"""The state machine example."""

from __future__ import annotations

import runpy
from collections.abc import Callable
from types import SimpleNamespace

import pytest

import rota
from rota.testing import ManualClock

from .programs import EXAMPLES, Example

orders = SimpleNamespace(**runpy.run_path(str(EXAMPLES / "state_machines" / "orders.py")))


@pytest.mark.parametrize("engine", ["memory", "sqlite", "postgresql", "valkey"])
def test_every_order_ships_and_the_output_is_the_same(url: str, capsys: pytest.CaptureFixture[str]) -> None:
    orders.main()
    in_memory = capsys.readouterr().out
    clock = ManualClock()
    with rota.open(url, clock=clock, rng=orders.random.Random(0)) as store:
        shop = orders.simulate(store, clock)
        dead = [(job.payload, job.name, job.attempts) for job in shop.effects.dead_letters()]
    output = capsys.readouterr().out

    assert in_memory.startswith(output)
    for order_id, order in shop.orders.items():
        assert [event for event, _ in order.history] == ["place", "pay", "ship"]
        assert {name for _, name in order.history} == {"express" if order_id == "order-4" else "consumer-a"}
    assert dead == [("order-2", "email", 3)]
    assert output.count(" done\n") == 3 * len(shop.orders) - len(dead)
    assert "7s  consumer-a order-2 placed on delivery 2" in output
    assert output.index("order-2 shipped") < output.index("order-3 resumed") < output.index("order-3 placed")


@pytest.mark.long
def test_the_readme_commands_print_the_same(example: Callable[[str], Example]) -> None:
    copy = example("state_machines")
    output = copy.run("python orders.py")

    assert output.endswith("Dead letter: order-2 email, max attempts exceeded: the mailbox is unavailable\n")
    assert copy.run("python orders.py sqlite:///orders.db") == output
