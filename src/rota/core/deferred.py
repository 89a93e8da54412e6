"""The JSON form of jobs that are stored now and enqueued later: scheduled jobs and batch callbacks."""

from __future__ import annotations

from typing import Any

from rota.core.models import JobOptions, NewJob


def to_document(job: NewJob) -> dict[str, Any]:
    """Convert a job to a JSON-compatible dict."""
    return job._asdict() | {"options": job.options._asdict()}


def from_document(document: dict[str, Any]) -> NewJob:
    """Invert `to_document`."""
    fields: dict[str, Any] = document | {"options": JobOptions(**document["options"])}
    return NewJob(**fields)
