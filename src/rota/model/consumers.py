"""The sign of life of consumers that call `claim` themselves.

Unlike workers they send no reports, and between an ack and the next claim they hold no lease. So one that is working
through a backlog leaves a mark that expires. It is a note in `Engine.notes`.
"""

from rota.utils.units import SECOND

BACKLOG_AGE = 5 * SECOND
"""Only a consumer whose jobs have waited this long leaves a mark, because no other queue can seem abandoned."""
MARK_INTERVAL = 20 * SECOND
MARK_LIFETIME = 60 * SECOND


def note_name(queue: str) -> str:
    """Return the name of a queue's mark."""
    return f"consumer {queue}"
