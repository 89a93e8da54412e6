"""The public filters. `selection` validates and applies them."""

from collections.abc import Mapping
from dataclasses import dataclass, field, fields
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
@dataclass(frozen=True, slots=True, init=False)
class DeadLetterFilter(JobFilter):
    """A `JobFilter` for dead letters, with the fields that only failures have. An empty one selects them all.

    Raises:
        TypeError: If a field is `None`. Leave it out to match any value.
    """

    error: str | All = ALL
    """A substring of the last error or the cause, such as the exception type."""
    reason: Reason | All = ALL
    """Why the job died, as in `JobRecord.reason`."""
    cause: str | All = ALL
    """An exact `ErrorGroup.cause`."""
    state: Literal["dead"] = "dead"
    """Always `"dead"`."""

    # A generated constructor would put the inherited fields first.
    def __init__(
        self,
        error: str | All = ALL,
        name: str | All = ALL,
        group: str | All = ALL,
        since: Instant | All = ALL,
        until: Instant | All = ALL,
        reason: Reason | All = ALL,
        cause: str | All = ALL,
        *,
        state: Literal["dead"] = "dead",
        key: str | All = ALL,
        headers: Mapping[str, str] | All = ALL,
        args: Mapping[str, Any] | All = ALL,
    ) -> None:
        for field_name, value in {"error": error, "reason": reason, "cause": cause}.items():
            object.__setattr__(self, field_name, value)
        JobFilter.__init__(
            self, state=state, name=name, group=group, key=key, headers=headers, args=args, since=since, until=until
        )
