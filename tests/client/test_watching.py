"""What operators see, where the conformance suite would take too long."""

from __future__ import annotations

import pytest

import rota


@pytest.mark.long
def test_the_newest_10_000_actions_are_kept(url: str) -> None:
    """Contract: W4."""
    with rota.open(url) as store:
        for number in range(10_001):
            store.log_action("ada", str(number))

        actions = store.audit_log(limit=20_000)

    assert (len(actions), actions[0].command, actions[-1].command) == (10_000, "10000", "1")
