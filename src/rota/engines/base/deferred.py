"""Jobs that are stored now and enqueued later: those of schedules, and the follow-ups of batches."""

from __future__ import annotations

from typing import Any

from rota.core.models import NewJob, Stamp


def to_document(job: NewJob) -> dict[str, Any]:
    """Return a job for JSON."""
    return job._asdict() | {"stamp": job.stamp._asdict()}


def from_document(document: dict[str, Any]) -> NewJob:
    """Return the job of a document."""
    fields: dict[str, Any] = document | {"stamp": Stamp(**document["stamp"])}
    return NewJob(**fields)
