"""The Django guide's "Recovering lost jobs", in a project that already has rows and jobs."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

from django.db import migrations, models, transaction
from django.db.migrations.operations.base import Operation
from django.db.migrations.state import ProjectState

from support.wait import WAIT_TIMEOUT

from .project import Project

GUIDE = Path(__file__).parents[3] / "docs" / "integrations" / "django.md"


def evaluate_code_after(prefix: str, **names: Any) -> Any:
    """Evaluate the recipe's inline code, from the end of `prefix` to the next backtick."""
    recipe = " ".join(GUIDE.read_text(encoding="utf-8").partition("### Recovering lost jobs")[2].split())
    return eval(re.findall(f"{re.escape(prefix)}([^`]+)`", recipe)[0], names)


def migrate(site: Project, state: ProjectState, operation: Operation) -> Any:
    """Apply an operation to the database and to `state`, and return the manager of the resulting `Order` model."""
    migration = migrations.Migration("orders", "shop")
    migration.operations = [operation]
    with site.connection.schema_editor() as editor:
        migration.apply(state, editor)
    return state.apps.get_model("shop", "Order").objects.db_manager(site.alias)


def test_lost_waiting_and_older_jobs_each_do_their_work_once(make: Callable[..., Project], tmp_path: Path) -> None:
    site, state, sent = make(url=f"sqlite:///{tmp_path}/jobs.db"), ProjectState(), []
    mails = site.store.queue("mails")

    @site.app.task(queue="mails")
    def send_receipt(pk: str) -> None:
        order = orders.get(pk=pk)
        all_started.wait(WAIT_TIMEOUT)
        if evaluate_code_after("return if `", order=order):
            return
        sent.append(pk)
        orders.filter(pk=pk).update(pending=False)

    def enqueue(order: Any) -> None:
        evaluate_code_after("as in `", send_receipt=send_receipt, order=order).enqueue(order.pk)

    @site.app.task
    def sweep() -> None:
        for order in orders.filter(pending=True):
            enqueue(order)

    # Two rows predate the field. The first one's job has finished, so it must get no further receipt.
    primary_key = models.CharField(max_length=20, primary_key=True)
    orders = migrate(site, state, migrations.CreateModel("Order", [("id", primary_key)]))
    orders.create(pk="finished")
    send_receipt.enqueue(orders.create(pk="older").pk)
    field = evaluate_code_after("Add `pending = ", models=models)
    orders = migrate(site, state, migrations.AddField("Order", "pending", field))

    with transaction.atomic(site.alias):
        enqueue(orders.create(pk="waiting", pending=True))
    # An earlier `on_commit` callback that raises leaves the row without its job.
    with suppress(ConnectionError), transaction.atomic(site.alias):
        transaction.on_commit(Mock(side_effect=ConnectionError), site.alias)
        enqueue(orders.create(pk="lost", pending=True))
    assert (orders.count(), mails.stats().pending) == (4, 2)

    # The schedule fires twice while the receipts wait.
    mails.pause()
    site.app.schedule(60, sweep.item())
    site.app.drain()
    for _ in range(2):
        site.clock.advance(60)
        assert site.app.drain() == 1
    mails.resume()

    # The flag would hide duplicates that ran one after another, so every job reads its row before any of them goes on.
    all_started = threading.Barrier(mails.stats().pending)
    site.app.run(burst=True, concurrency=all_started.parties)
    assert sorted(sent) == ["lost", "older", "waiting"]

    # A sweep can read a row just before its job finishes and frees the key. Then only the flag stops the duplicate.
    all_started = threading.Barrier(1)
    enqueue(orders.get(pk="waiting"))
    assert site.app.drain() == 1
    assert sorted(sent) == ["lost", "older", "waiting"]
