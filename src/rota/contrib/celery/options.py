"""The transport options."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from rota.client.options import default_attempts, job_options
from rota.model.rules import DEFAULT_JOB_OPTIONS
from rota.utils import units, validation


class TransportOptions(NamedTuple):
    """The members of `broker_transport_options` that Rota reads. `Transport` documents them."""

    highest_first: bool = False
    atomic: bool | str = False
    keep_done: float = 0
    keep_dead: float | None = None
    lease: float = 30
    max_attempts: float = 20
    queue_order_strategy: str = "round_robin"


def read_options(given: Mapping[str, Any]) -> TransportOptions:
    """Validate the options. Other names are ignored, because kombu keeps its retry policy among them."""
    options = TransportOptions(**{name: given[name] for name in TransportOptions._fields if name in given})
    if not isinstance(options.highest_first, bool):
        raise TypeError(f"highest_first must be True or False, got {options.highest_first!r}")
    if not isinstance(options.atomic, bool | str):
        raise TypeError(f"atomic must be True, False or an alias in Django's DATABASES, got {options.atomic!r}")
    units.not_negative(options.keep_done, "keep_done")
    if options.keep_dead is not None:
        units.not_negative(options.keep_dead, "keep_dead")
    job_options(DEFAULT_JOB_OPTIONS, max_attempts=default_attempts(options.max_attempts))
    validation.one_of(options.queue_order_strategy, "queue_order_strategy", ("round_robin", "priority", "sorted"))
    return options._replace(lease=units.seconds(units.positive(options.lease, "lease")))
