"""Error groups that mix tasks, for the tests of the CLI and the dashboard."""

import rota

SHARED_ERROR = 'Traceback (most recent call last):\n  File "/srv/shop/api.py", line 7, in call\nConnectionError: down'
SHARED_CAUSE = "ConnectionError (call, shop/api.py:7)"


def dead_letter_two_tasks(store: rota.Store) -> None:
    """Dead-letter two `charge_card` jobs and then a `warm_cache` job in the queue "q", all from one line of code."""
    queue = store.queue("q")
    for task in ("charge_card", "charge_card", "warm_cache"):
        queue.enqueue(None, name=task)
        queue.claim_one().fail(SHARED_ERROR)
