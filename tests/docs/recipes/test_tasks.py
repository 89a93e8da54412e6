"""The recipes in the guide to tasks."""

from __future__ import annotations

from pathlib import Path

import pytest

from support.scripts import run_python, write_files

from .helpers import SHOP, read_block

PRICES = """
def round_price() -> str:
    price = decimal.Decimal("2.665").quantize(decimal.Decimal("0.01"))
    decimal.getcontext().rounding = decimal.ROUND_DOWN  # The next job must get the resource's setting again.
    return str(price)

@app.task
def in_thread() -> str:
    return round_price()

@app.task(processes=True, queue="reports")
def in_process() -> str:
    return round_price()

if __name__ == "__main__":
    results = [task.enqueue() for task in (in_thread, in_process) * 2]
    app.run(burst=True, concurrency=1)
    print(*(result.get(wait=0) for result in results))
    print(round_price())
"""


@pytest.mark.long
def test_the_decimal_resource_sets_the_rounding_in_threads_and_child_processes(tmp_path: Path) -> None:
    """Contract: K21."""
    resource = read_block("guides/tasks.md", "def decimal_settings")
    write_files(tmp_path, {"shop.py": SHOP + resource + PRICES})

    in_jobs, outside_the_worker = run_python(tmp_path, "shop.py").splitlines()

    assert in_jobs.split() == ["2.67"] * 4
    assert outside_the_worker == "2.66"
