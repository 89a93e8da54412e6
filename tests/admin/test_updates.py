"""A terminal asks about a doubtful update."""

from __future__ import annotations

import rota

from .conftest import Operator, Request


def test_terminal_asks_about_one_job_and_leaves_it_out_of_many(store: rota.Store, cli_operator: Operator) -> None:
    """Contract: Q18."""
    holder, _ = store.queue("mail").enqueue_many([rota.JobSpec(1, unique_key="k"), 2])

    bulk = cli_operator(Request("update mail --move-to bulk", "update", {}))
    assert f"To include job {holder} anyway, add --force" in bulk.confirmation
    assert store.get_job(holder).queue == "mail"

    single = cli_operator(Request(f"update {holder} --move-to bulk --yes", "update", {}))
    assert f"job {holder} holds a unique key" in single.confirmation
    assert store.get_job(holder).queue == "bulk"
