"""The public filters. `selection` validates and applies them."""

from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field, fields
from typing import Any, Literal

from rota.client.options import ALL, All, StateName, refuse_none
from rota.model.rows import Reason, Waiting
from rota.utils.exports import public
from rota.utils.units import Instant


@public()
@dataclass(frozen=True, slots=True, kw_only=True)
class JobFilter:
    """Selects the jobs that match every field given. An empty filter selects them all.

    Raises:
        TypeError: If a field is `None`. Leave it out to match any value.

    Examples:
        >>> queue.jobs(where=rota.JobFilter(name="send_receipt", args={"order": 7}))
    """

    state: StateName | Waiting | All = ALL
    """A state that `Queue.jobs` takes."""
    name: str | All = ALL
    """An exact task name."""
    group: str | All = ALL
    """An exact group."""
    key: str | All = ALL
    """An exact unique key. A job keeps it after it has finished, unless it has released it at its start."""
    headers: Mapping[str, str] | All = field(default=ALL, hash=False)
    """Headers that the job must have, with their exact values."""
    args: Mapping[str, Any] | All = field(default=ALL, hash=False)
    """Arguments that the job must have, with their values as JSON data. `"order.id"` names a member of `order`.

    The queue's codec decodes the payloads of the jobs that match the other fields. If it cannot decode one, or one is a
    Celery message, the call raises `PayloadError` and changes nothing.
    """
    since: Instant | All = ALL
    """Inclusive lower bound on a dead job's time of death, and on any other job's enqueue time."""
    until: Instant | All = ALL
    """Exclusive upper bound on the same time."""

    def __post_init__(self) -> None:
        refuse_none(**{field.name: getattr(self, field.name) for field in fields(self)})


@public()
@dataclass(frozen=True, slots=True)
class DeadLetterFilter(JobFilter):
    """A `JobFilter` for dead letters, with the fields that only failures have. An empty one selects them all.

    Raises:
        TypeError: If a field is `None`. Leave it out to match any value.
    """

    error: str | All = ALL
    """A substring of the last error or the cause, such as the exception type."""
    _: KW_ONLY
    reason: Reason | All = ALL
    """Why the job died, as in `JobRecord.reason`."""
    cause: str | All = ALL
    """An exact `ErrorGroup.cause`."""
    state: Literal["dead"] = "dead"
    """Always `"dead"`."""
