"""Cleanup for the threads that run an application's code."""

import sys
from contextlib import suppress


def close_connections() -> None:
    """Close the calling thread's Django connections, which would outlive it until a full garbage collection."""
    if db := sys.modules.get("django.db"):
        with suppress(Exception):
            db.connections.close_all()
