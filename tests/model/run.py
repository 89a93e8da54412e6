"""Compares an engine with the model on random traces.

    PYTHONPATH=tests python -m model.run --engine sqlite --traces 10000
    PYTHONPATH=tests python -m model.run --engine sqlite --traces 10000 --kind transport
    PYTHONPATH=tests python -m model.run --engine sqlite --traces 10000 --transactions

The seeds are 0, 1, 2, … or begin with ``--seed``. A trace that fails is made short and printed as a program.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from typing import Any

from model.engines import ENGINES, new_server_url, opened
from model.inspecting import Model
from model.judge import Judge, Step
from model.shrinking import shrink
from model.side import Clock, Difference
from model.traces import Author
from rota.engines.protocol import Engine


def find_difference(
    engine: Engine,
    clock: Clock,
    seed: int,
    *,
    transport: bool = False,
    transactions: bool = False,
    model: type[Model] = Model,
) -> Author | None:
    """Run a random trace. If the engine disagrees with the model, return the author, who knows the steps."""
    author = Author(seed, transport=transport, transactions=transactions)
    try:
        author.write(Judge(engine, clock, author.options, model))
    except Difference:
        return author
    return None


def explain_difference(engine: Engine, clock: Clock, author: Author, model: type[Model] = Model) -> str:
    """Return the shortest program that shows the difference, and the difference."""

    def play(options: dict[str, Any], steps: Sequence[Step]) -> str | None:
        judge = Judge(engine, clock, options, model)
        for step in steps:
            try:
                judge.play(step)
            except Difference as difference:
                # A difference in another call may have another cause.
                return str(difference) if step.call == author.steps[-1].call else None
        return None

    options, steps = shrink(author.options, author.steps, lambda options, steps: play(options, steps) is not None)
    program = "".join(f"judge.{step}\n" for step in steps)
    return f"judge = Judge(engine, clock, {options})\n{program}\n{play(options, steps)}"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m model.run", description="Compare an engine with the model.")
    parser.add_argument("--engine", choices=ENGINES, required=True)
    parser.add_argument("--kind", choices=("queue", "transport"), default="queue")
    parser.add_argument("--transactions", action="store_true", help="make many calls in transactions")
    parser.add_argument("--traces", type=int, default=1_000)
    parser.add_argument("--seed", type=int, default=0, help="of the first trace")
    parser.add_argument("--show", type=int, default=3, help="print so many differences, then only count them")
    arguments = parser.parse_args()
    clock, differences, began = Clock(), 0, time.monotonic()
    with new_server_url(arguments.engine) as url, opened(arguments.engine, clock, url) as engine:
        for number, seed in enumerate(range(arguments.seed, arguments.seed + arguments.traces), 1):
            author = find_difference(
                engine,
                clock,
                seed,
                transport=arguments.kind == "transport",
                transactions=arguments.transactions,
            )
            if author is not None:
                differences += 1
                if differences <= arguments.show:
                    print(f"\nseed {seed}:\n{explain_difference(engine, clock, author)}", flush=True)
            if number % 100 == 0:
                print(f"\r{number} traces, {differences} differences", end="", file=sys.stderr, flush=True)
    seconds = time.monotonic() - began
    print(f"{arguments.engine}, {arguments.kind}, {seconds:.0f} s")
    print(f"{arguments.traces} traces, {differences} differences")
    return 1 if differences else 0


if __name__ == "__main__":
    sys.exit(main())
