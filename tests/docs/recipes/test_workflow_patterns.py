"""The recipes in the workflow patterns example."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from django.db import transaction

import rota
from contrib.django.project import project

from .helpers import DAY, Load


def load_pattern(load: Load, *markers: str, **names: Any) -> Any:
    for marker in markers:
        recipe = load("../examples/workflow_patterns/README.md", marker, until=r"^with app\.testing", DAY=DAY, **names)
    return recipe


def test_a_payment_reaches_a_workflow_in_another_queue(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    recipe = load_pattern(load, "def collect(", "def on_payment(", app=rota.App())
    recipe.app.queue("urgent")
    with recipe.app.testing():
        recipe.collect.using(queue="urgent", unique_key="invoice-7").enqueue(7)
        recipe.app.drain()
        recipe.on_payment(7, "payment-1", "urgent")
        recipe.app.drain()

    assert capsys.readouterr().out == "payment-1\n"


def test_a_timer_reaches_a_workflow_in_another_queue(load: Load, capsys: pytest.CaptureFixture[str]) -> None:
    recipe = load_pattern(load, "def trial(", app=rota.App())
    recipe.app.queue("urgent")
    with recipe.app.testing() as jobs:
        recipe.set_timer(recipe.trial.using(queue="urgent").enqueue().id, days=1)
        jobs.clock.advance(DAY)
        recipe.app.drain()

    assert capsys.readouterr().out == "trial ended\n"


@pytest.mark.parametrize("has_separate_store", [False, True])
def test_a_django_view_refunds_only_a_late_payment(
    load: Load, tmp_path: Path, has_separate_store: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    options = {"url": f"sqlite:///{tmp_path}/jobs.db"} if has_separate_store else {}
    with project(f"sqlite:///{tmp_path}/site.db", **options) as site:
        recipe = load_pattern(load, "def collect(", "def on_payment(", app=site.app)
        recipe.collect.using(unique_key="invoice-7").enqueue(7)
        site.app.drain()
        capsys.readouterr()
        if has_separate_store:
            with pytest.raises(RuntimeError, match="on_commit"), transaction.atomic(using=site.alias):
                recipe.on_payment(7, "payment-0", "default")
        for payment in ("payment-1", "payment-2"):
            with transaction.atomic(using=site.alias):
                transaction.on_commit(partial(recipe.on_payment, 7, payment, "default"), using=site.alias)
        site.app.drain()

    assert capsys.readouterr().out == "refunding payment-2\npayment-1\n"


def test_a_django_task_that_reads_the_current_state_does_not_need_commit_order(tmp_path: Path) -> None:
    with project(f"sqlite:///{tmp_path}/site.db", url=f"sqlite:///{tmp_path}/jobs.db") as site:
        site.app.queue("accounts", ordered=True)
        account, synced = {"version": 0}, []
        sync = site.app.task(lambda version: synced.append((version, account["version"])), name="sync")

        def request(after_commit: Callable[[], object]) -> None:
            with transaction.atomic(using=site.alias):
                account["version"] += 1
                transaction.on_commit(after_commit, using=site.alias)
                sync.using(queue="accounts", group="account-1").enqueue(account["version"])

        request(lambda: request(list))  # The second request runs between the first one's commit and its enqueue.
        site.app.drain()

    assert synced == [(2, 2), (1, 2)]
