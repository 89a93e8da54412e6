"""Jobs that are stored now and enqueued later: those of schedules, and the callbacks of batches."""

from __future__ import annotations

from typing import Any

from rota._legacy.models import JobOptions, NewJob


def to_document(job: NewJob) -> dict[str, Any]:
    """Return a job for JSON."""
    return job._asdict() | {"stamp": job.stamp._asdict()}


def from_document(document: dict[str, Any]) -> NewJob:
    """Return the job of a document."""
    fields: dict[str, Any] = document | {"stamp": JobOptions(**document["stamp"])}
    return NewJob(**fields)
