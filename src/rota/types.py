"""Types for annotations: handles that only Rota creates, and the protocols that its arguments follow."""

from rota.client._async.listener import AsyncListener
from rota.client._async.schedules import AsyncSchedules
from rota.client._async.transport import AsyncStoredLease, AsyncStoredTransport
from rota.client._sync.listener import Listener
from rota.client._sync.schedules import Schedules
from rota.client._sync.transport import StoredLease, StoredTransport
from rota.client.in_memory import InMemoryLease
from rota.core.clock import Clock
from rota.core.codecs import Codec
from rota.core.units import Duration, Instant
from rota.tasks.resources import Resource
from rota.tasks.result import Results
from rota.tasks.task import AsyncTask, Enqueuer

__all__ = [
    "AsyncListener",
    "AsyncSchedules",
    "AsyncStoredLease",
    "AsyncStoredTransport",
    "AsyncTask",
    "Clock",
    "Codec",
    "Duration",
    "Enqueuer",
    "InMemoryLease",
    "Instant",
    "Listener",
    "Resource",
    "Results",
    "Schedules",
    "StoredLease",
    "StoredTransport",
]
