"""The mark of a job whose attempt limit is a default, because its producer did not have the task.

Such a job is stored with a default, and a hidden header says so. The worker does have the task, and applies the task's
limit if that is lower. Otherwise, a payment with `max_attempts=1` would be tried three times.
"""

from __future__ import annotations

import math

from rota.serialization.codecs import decode_headers, to_json

ATTEMPTS_HEADER = "rota-default-attempts"
"""Holds the stored limit and the job's name.

Rota 0.2.0 keeps the header when an operator changes the limit, and shows it to tasks, which may copy it to other jobs.
In both cases, it then no longer matches.
"""


class DefaultAttempts(float):
    """A `max_attempts` that is stored with the mark. Replacing it in a job spec sets an explicit limit."""

    __slots__ = ()

    @property
    def limit(self) -> float:
        """The plain number."""
        return math.inf if self == math.inf else int(self)


def mark(name: str | None, max_attempts: float | None) -> str:
    """Return the header's value. The SQL function `rota.enqueue` builds it too."""
    return f"{max_attempts or math.inf} {name}"


def is_marked(headers: str | None, name: str | None, max_attempts: int | None) -> bool:
    """Return whether a job with these stored values has the mark."""
    if not headers or ATTEMPTS_HEADER not in headers:
        return False
    return decode_headers(headers).get(ATTEMPTS_HEADER) == mark(name, max_attempts)


def unmark(headers: str | None) -> str | None:
    """Return stored headers without the mark, or `None` if they do not have it."""
    decoded = decode_headers(headers)
    return None if decoded.pop(ATTEMPTS_HEADER, None) is None else to_json(decoded)
