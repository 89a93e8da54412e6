"""Helpers for bulk operations, which commit in several steps."""

from collections.abc import Iterator
from contextlib import contextmanager

from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown
from rota.model.rules import CHUNK_SIZE


def in_chunks(ids: list[int]) -> list[list[int]]:
    """Split job IDs into lists that are small enough for one transaction."""
    return [ids[start : start + CHUNK_SIZE] for start in range(0, len(ids), CHUNK_SIZE)]


@contextmanager
def bulk_step(operation: str, *, has_changes: bool) -> Iterator[None]:
    """Wrap one call of a multi-step operation, so that its failure does not deny what earlier steps have changed."""
    try:
        yield
    except (EngineBusy, EngineUnavailable) as error:
        if not has_changes:
            raise
        reason = "busy" if isinstance(error, EngineBusy) else "unavailable"
        raise OutcomeUnknown(
            f"{operation} was only partly applied before the store became {reason}: repeat it to apply the rest"
        ) from error
