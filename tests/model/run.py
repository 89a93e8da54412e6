"""Compares an engine with the model on random traces.

    PYTHONPATH=tests python -m model.run --engine sqlite --traces 10000
    PYTHONPATH=tests python -m model.run --engine sqlite --traces 10000 --kind transport
    PYTHONPATH=tests python -m model.run --engine sqlite --traces 10000 --transactions

The seeds are 0, 1, 2, … or begin with `--seed`. A trace that fails is shrunk and printed as a program.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from typing import Any

from model.adapter import Clock, Difference
from model.checker import Checker, Step
from model.engines import ENGINES, new_server_url, temporary_engine
from model.neighbour import neighbour
from model.queries import Model
from model.shrink import shrink
from model.traces import Trace
from rota.engines.protocol import Engine


def find_difference(
    engine: Engine,
    clock: Clock,
    seed: int,
    *,
    transport: bool = False,
    transactions: bool = False,
    model: type[Model] = Model,
) -> Trace | None:
    """Run a random trace, and return it if the engine disagrees with the model."""
    trace = Trace(seed, transport=transport, transactions=transactions)
    try:
        trace.run(Checker(engine, clock, trace.options, model))
    except Difference:
        return trace
    return None


def explain_difference(engine: Engine, clock: Clock, trace: Trace, model: type[Model] = Model) -> str:
    """Return the shortest program that shows the difference, and the difference."""

    def play(options: dict[str, Any], steps: Sequence[Step]) -> str | None:
        checker = Checker(engine, clock, options, model)
        for step in steps:
            try:
                checker.play(step)
            except Difference as difference:
                # A difference in another call may have another cause.
                return str(difference) if step.call == trace.steps[-1].call else None
        return None

    options, steps = shrink(trace.options, trace.steps, lambda options, steps: play(options, steps) is not None)
    program = "".join(f"checker.{step}\n" for step in steps)
    return f"checker = Checker(engine, clock, {options})\n{program}\n{play(options, steps)}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m model.run", description="Compare an engine with the model.")
    parser.add_argument("--engine", choices=ENGINES, required=True)
    parser.add_argument("--kind", choices=("queue", "transport"), default="queue")
    parser.add_argument("--transactions", action="store_true", help="make many calls in transactions")
    parser.add_argument("--traces", type=int, default=1_000)
    parser.add_argument("--seed", type=int, default=0, help="of the first trace")
    parser.add_argument("--show", type=int, default=3, help="print this many differences, then only count them")
    arguments = parser.parse_args()
    clock, differences, started_at = Clock(), 0, time.monotonic()
    with (
        new_server_url(arguments.engine) as url,
        temporary_engine(arguments.engine, clock, url) as engine,
        neighbour(engine, clock, transport=arguments.kind == "transport"),
    ):
        for number, seed in enumerate(range(arguments.seed, arguments.seed + arguments.traces), 1):
            trace = find_difference(
                engine,
                clock,
                seed,
                transport=arguments.kind == "transport",
                transactions=arguments.transactions,
            )
            if trace is not None:
                differences += 1
                if differences <= arguments.show:
                    print(f"\nseed {seed}:\n{explain_difference(engine, clock, trace)}", flush=True)
            if number % 100 == 0:
                print(f"\r{number} traces, {differences} differences", end="", file=sys.stderr, flush=True)
    seconds = time.monotonic() - started_at
    print(f"{arguments.engine}, {arguments.kind}, {seconds:.0f} s")
    print(f"{arguments.traces} traces, {differences} differences")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
