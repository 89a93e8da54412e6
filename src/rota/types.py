"""Types for annotations: handles that only Rota creates, and the protocols that its arguments follow."""

from rota.client._async.listener import AsyncListener
from rota.client._async.schedules import AsyncSchedules
from rota.client._async.transport import AsyncStoredLease, AsyncStoredTransport
from rota.client._sync.listener import Listener
from rota.client._sync.schedules import Schedules
from rota.client._sync.transport import StoredLease, StoredTransport
from rota.client.options import All
from rota.in_memory import InMemoryLease
from rota.serialization.codecs import Codec
from rota.tasks.options import TaskDefaults
from rota.tasks.resources import Resource
from rota.tasks.result import Results
from rota.tasks.task import AsyncTask, Enqueuer
from rota.utils.clock import Clock
from rota.utils.units import Duration, Instant

__all__ = [
    "All",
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
    "TaskDefaults",
]
