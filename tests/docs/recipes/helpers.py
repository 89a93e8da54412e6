"""Reads the recipes from the guides, and runs their jobs."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

from runner import read_blocks
from sqlalchemy import Engine, text

import rota
from rota.testing import Testing as Jobs
from support.scripts import shell_environment

DOCS = Path(__file__).parents[3] / "docs"
HOUR, DAY = 3600, 86_400

Load = Callable[..., Any]

SHOP = """
import rota

app = rota.App()

@app.task
def send_welcome() -> None: ...
"""


def read_block(page: str, marker: str) -> str:
    """Return the first Python block of a page that contains `marker`."""
    blocks = read_blocks((DOCS / page).read_text(encoding="utf-8"))
    return next(block.text for block in blocks if block.kind == "python" and marker in block.text)


def read_inline_code(page: str, pattern: str) -> list[str]:
    """Return the inline code spans of a page that match `pattern`."""
    return re.findall(f"`({pattern})`", (DOCS / page).read_text(encoding="utf-8"))


def read_prose(page: str) -> str:
    """Return a page as one line, without its block quote and bold markers."""
    return " ".join(re.sub(r"(?m)^>|\*\*", "", (DOCS / page).read_text(encoding="utf-8")).split())


def run_to_the_end(app: rota.App, jobs: Jobs) -> None:
    """Run every job, skipping over delays and waits."""
    app.drain(raises=False)
    while pending := jobs.records("pending"):
        jobs.clock.advance(max(min(job.run_at for job in pending) - jobs.clock.now(), 0) + 0.001)
        app.drain(raises=False)


def make_environment(variables: dict[str, str]) -> dict[str, str]:
    """Return the environment of a reader's shell, in which only these variables select a store."""
    return shell_environment() | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"} | variables


def load_models(load: Load) -> Any:
    shop = load("integrations/sqlalchemy.md", "class Order", until=r"^Base\.metadata")
    shop.app.close()
    return shop


def read_statuses(engine: Engine) -> list[str]:
    with engine.connect() as connection:
        return list(connection.scalars(text("SELECT status FROM orders ORDER BY id")))
