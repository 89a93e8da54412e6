"""`JobSpec`, the user's description of a job. `NewJob` is the same job once it has been validated and encoded."""

from dataclasses import dataclass, field, fields
from datetime import datetime, timedelta
from typing import Any, Generic

from rota.model.rows import UniqueUntil
from rota.utils.exports import public
from rota.utils.generics import T_co
from rota.utils.units import Duration, Instant


@public()
@dataclass(slots=True, repr=False, eq=False)
class JobSpec(Generic[T_co]):
    """A job that has not been enqueued yet, for bulk enqueues, batches and schedules.

    The fields are the arguments of `Queue.enqueue`, and `None` means the queue handle's default. The type parameter is
    the job's result type.
    """

    payload: Any
    queue: str | None = None
    """The target queue of a schedule or batch callback."""
    group: str | None = None
    name: str | None = None
    delay: Duration | None = None
    run_at: Instant | None = None
    priority: int = 0
    expires: Duration | None = None
    max_attempts: float | None = None
    """Use `math.inf` to retry forever."""
    visibility: Duration | None = None
    backoff: Duration | None = None
    keep_done: Duration | None = None
    keep_dead: Duration | None = None
    unique_key: str | None = None
    unique_for: Duration | None = None
    unique_until: UniqueUntil | None = None
    headers: dict[str, str] = field(default_factory=dict)

    def _normalized(self) -> dict[str, Any]:
        """Return the queue and options with times in seconds, so that 60 equals `timedelta(minutes=1)`."""
        options = {field.name: getattr(self, field.name) for field in fields(self) if field.name != "payload"}
        given = {name: _in_seconds(value) for name, value in options.items() if value not in (None, {})}
        return {"queue": self.queue} | given

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, JobSpec):
            return NotImplemented
        return (self.payload, self._normalized()) == (other.payload, other._normalized())

    def __repr__(self) -> str:
        options = ", ".join(f"{name}={value!r}" for name, value in self._normalized().items())
        return f"JobSpec({self.payload!r}, {options})"


def _in_seconds(value: object) -> object:
    if isinstance(value, timedelta):
        value = value.total_seconds()
    elif isinstance(value, datetime):
        value = value.timestamp()
    return int(value) if isinstance(value, float) and value.is_integer() else value
