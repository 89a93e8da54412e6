"""The page ``/metrics``, in the text format of Prometheus."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import TYPE_CHECKING, get_args

import rota
from rota.core.models import State
from rota.worker.health import DURATION_BOUNDS, QueueHealth, WorkerHealth

if TYPE_CHECKING:
    from rota import QueueStats

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"

Sample = tuple[Mapping[str, object], float]

# The metrics that are fields of ``QueueHealth``: name, type, field, description.
_QUEUE_FIELDS = (
    ("concurrency", "gauge", "concurrency", "How many jobs of the queue this worker runs at the same time."),
    ("running_jobs", "gauge", "running", "Jobs that run now."),
    ("overdue_jobs", "gauge", "overdue", "Jobs that run although their time is over, because they cannot be ended."),
    ("longest_running_seconds", "gauge", "longest_running", "For how long the oldest running job has run."),
    ("claims_lost_total", "counter", "lost", "Claims that were lost before the outcome was recorded."),
    ("timeouts_total", "counter", "timed_out", "Jobs that ran longer than their timeout."),
)
_DURATION = "rota_worker_job_duration_seconds"
_OUTCOMES = {"ack": "acked", "retry": "retried", "fail": "failed", "release": "released"}


def page(health: WorkerHealth, stats: Mapping[str, QueueStats] | None) -> str:
    """Return the page. ``stats`` has the counts of each queue, or is ``None`` if the store does not answer."""
    lines: list[str] = []

    def add(name: str, type_: str, description: str, samples: Iterable[Sample]) -> None:
        lines.extend((f"# HELP {name} {description}", f"# TYPE {name} {type_}"))
        lines.extend(_sample(name, labels, value) for labels, value in samples)

    about = {"worker_id": health.worker_id, "version": rota.__version__}
    add("rota_worker_info", "gauge", "Always 1.", [(about, 1)])
    is_up = stats is not None and health.store_failing_since is None
    add("rota_worker_store_up", "gauge", "Whether the store answers.", [({}, is_up)])
    add("rota_worker_unrecorded_jobs", "gauge", "Jobs whose outcome is not recorded yet.", [({}, health.unrecorded)])
    for name, type_, field, description in _QUEUE_FIELDS:
        samples = [({"queue": queue.name}, getattr(queue, field)) for queue in health.queues]
        add(f"rota_worker_{name}", type_, description, samples)
    outcomes: list[Sample] = [
        ({"queue": queue.name, "outcome": outcome}, getattr(queue, field))
        for queue in health.queues
        for outcome, field in _OUTCOMES.items()
    ]
    about_outcomes = "Jobs by the outcome that was recorded. A retry without attempts left makes a dead letter."
    add("rota_worker_jobs_total", "counter", about_outcomes, outcomes)
    add(_DURATION, "histogram", "How long handlers ran.", [])
    for queue in health.queues:
        lines.extend(_durations(queue))

    if stats is not None:
        counts: list[Sample] = [
            ({"queue": name, "state": state}, getattr(one, state))
            for name, one in stats.items()
            for state in get_args(State)
        ]
        add("rota_queue_jobs", "gauge", "Jobs by state, counted up to 10000.", counts)
        ages = [({"queue": name}, one.oldest_ready_age or 0) for name, one in stats.items()]
        add("rota_queue_oldest_ready_seconds", "gauge", "For how long the oldest ready job has waited.", ages)
        paused = [({"queue": name}, one.paused) for name, one in stats.items()]
        add("rota_queue_paused", "gauge", "Whether the queue is paused.", paused)
    return "\n".join(lines) + "\n"


def _durations(queue: QueueHealth) -> Iterable[str]:
    bounds = [*map(str, DURATION_BOUNDS), "+Inf"]
    for bound, count in zip(bounds, accumulate(queue.durations), strict=True):
        yield _sample(f"{_DURATION}_bucket", {"queue": queue.name, "le": bound}, count)
    yield _sample(f"{_DURATION}_sum", {"queue": queue.name}, queue.handler_seconds)
    yield _sample(f"{_DURATION}_count", {"queue": queue.name}, sum(queue.durations))


def _sample(name: str, labels: Mapping[str, object], value: float) -> str:
    # Names of queues have no control characters.
    texts = [str(text).replace("\\", "\\\\").replace('"', '\\"') for text in labels.values()]
    shown = ",".join(f'{label}="{text}"' for label, text in zip(labels, texts, strict=True))
    return f"{name}{{{shown}}} {value:.15g}" if shown else f"{name} {value:.15g}"
