"""What a job's checkpoints show about its inbox, for operators."""

from __future__ import annotations

from rota.model import checkpoints, rules
from rota.model.history import History, Stored
from rota.model.rows import JobRow


def is_message(signal: str | None, inbox: str | None) -> bool:
    """Return whether a signal's name is a `checkpoints.message_name` of this inbox."""
    name, _, number = (signal or "").rpartition("/")
    return name == inbox and number.isdecimal()


def unread(job: JobRow, stored: Stored) -> list[str]:
    """Return the keys of the messages that a job has accepted but not received, in order."""
    history = History(stored)
    keys = history.messages()
    # A message gets a deadline when `receive` reaches it. That mark can be missing, but messages are read in order.
    reached = max((number + 1 for number, key in enumerate(keys) if f"deadline:{key}" in stored), default=0)
    if reached and _has_only_woken(job, history, keys[reached - 1]):
        reached -= 1
    return [] if job.state == "done" and checkpoints.CANCEL not in stored else keys[reached:]


def _has_only_woken(job: JobRow, history: History, key: str) -> bool:
    """Return whether a message has ended the job's wait, and nothing shows that the job has gone on from there."""
    wait = history.stored.get(rules.WAITING_CHECKPOINT)
    is_unclaimed = job.reason == rules.EXPIRED if job.state == "dead" else job.state == "pending" and not job.attempts
    if wait is None or wait.value != key or not is_unclaimed:
        return False
    later = history.events[history.events.index(key) + 1 :]
    return all(history.is_sent(name) or name == f"deadline:{key}" for name in later)
