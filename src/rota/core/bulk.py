"""Error reporting for bulk operations, which commit in several steps."""

from collections.abc import Iterator
from contextlib import contextmanager

from rota.errors import EngineBusy, EngineUnavailable, OutcomeUnknown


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
