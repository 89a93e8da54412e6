"""The errors of IDs that are issued before their jobs are stored. See `QueueEngine.reserve_ids`."""

from collections.abc import Iterator
from contextlib import contextmanager

from rota.errors import EngineUnavailable, OutcomeUnknown


@contextmanager
def reserving() -> Iterator[None]:
    """Wrap a reservation. Whether or not it took effect, no job was stored, so its caller may safely try again."""
    try:
        yield
    except OutcomeUnknown as error:
        raise EngineUnavailable("the store did not confirm a job's ID, so nothing was enqueued: try again") from error


def stale_id(queue: str, job_id: int) -> EngineUnavailable:
    """Return the error for a reserved ID that the store cannot honour."""
    return EngineUnavailable(
        f"the reserved ID {job_id} is no longer available in queue {queue!r}, so nothing was enqueued. The store may "
        "have been restored or replaced in the meantime: enqueue the job again",
        permanent=True,
    )
