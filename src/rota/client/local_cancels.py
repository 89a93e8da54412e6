"""Counts the cancellations that this process has made.

A workflow briefly trusts what its last checkpoint told it about a cancel request. It stops doing so when this count
changes, so that a task or a test that cancels a job can rely on the job's next step to see that.
"""

import itertools

_counter = itertools.count(1)
latest = 0


def record() -> None:
    """Note a cancellation, after the store has answered."""
    global latest
    latest = next(_counter)
