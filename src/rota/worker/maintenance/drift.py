"""Warns when the limits in force are not those that the worker's code declares."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

from rota.client.session import Session
from rota.engines.protocol import Calls
from rota.model.rows import QueueOptions
from rota.worker.config import MUTABLE_QUEUE_OPTIONS
from rota.worker.consumer import Consumer
from rota.worker.observability.logs import WARNING, log


class DriftDetector:
    """Logs each difference once, and changes nothing.

    A limit that a deployment has removed from the code looks the same as one that an operator has set on purpose.
    """

    def __init__(self, session: Session, consumers: Collection[Consumer]) -> None:
        self._session = session
        self._consumers = consumers
        self._logged: dict[tuple[str, str], Any] = {}

    def check(self) -> None:
        """Compare the options of every queue. One that cannot be read is left for the next check."""
        self._session.engine.pipeline([self._check_queue(consumer) for consumer in self._consumers])

    def _check_queue(self, consumer: Consumer) -> Calls[None]:
        declared = consumer.config.mutable_options
        # Until the worker has stored its declared options at start-up, a difference in them is not drift.
        ignored = set() if consumer.has_stored_options else set(declared)
        stored = yield consumer.engine.options, ()
        if stored.ordered:
            ignored.add("max_running_per_group")  # It is always 1.
        if "on_dead" not in declared:
            ignored.add("on_dead")  # It is not a limit, and is often set by the producer's handle.
        expected = QueueOptions(**declared)
        for option in MUTABLE_QUEUE_OPTIONS:
            if option not in ignored:
                self._compare(consumer.name, option, _value(stored, option), _value(expected, option))

    def _compare(self, queue: str, option: str, stored: object, declared: object) -> None:
        if stored == declared:
            self._logged.pop((queue, option), None)
        elif self._logged.get((queue, option)) != stored:
            self._logged[queue, option] = stored
            reset = self._session.command("configure", queue, **{option: declared})
            log(
                WARNING,
                "queue_option_differs",
                queue=queue,
                option=option,
                stored=stored,
                declared=declared,
                reset=reset,
            )


def _value(options: QueueOptions, name: str) -> object:
    """Return an option as `rota configure` spells it."""
    return (",".join(options.limits) if name == "limits" else getattr(options, name)) or "default"
