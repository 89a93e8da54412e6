"""Rota: background jobs on memory, SQLite and PostgreSQL, with one contract for all of them.

``rota.open(url)`` opens a store for sync programs, ``rota.aopen(url)`` one for asyncio.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from rota.client._sync.batch import Batch
from rota.client._sync.job import Job
from rota.client._sync.queue import Queue
from rota.client._sync.store import Store
from rota.client._sync.transaction import Transaction
from rota.client._sync.transport import Lease, Transport
from rota.client.opening import aopen, open
from rota.core.clock import Clock
from rota.core.codecs import Codec, JsonCodec
from rota.core.rates import Rate
from rota.errors import (
    DuplicateJob,
    EngineBusy,
    EngineFull,
    EngineUnavailable,
    JobDead,
    LeaseLost,
    OutcomeUnknown,
    PayloadError,
    PayloadTooLarge,
    RotaError,
    SchemaMismatch,
    StoreClosed,
    TransactionAborted,
    TransactionError,
)

if TYPE_CHECKING:
    from rota.app import App
    from rota.client._async.batch import AsyncBatch
    from rota.client._async.job import AsyncJob
    from rota.client._async.queue import AsyncQueue
    from rota.client._async.schedules import AsyncSchedules
    from rota.client._async.store import AsyncStore
    from rota.client._async.transaction import AsyncTransaction
    from rota.client._async.transport import AsyncLease, AsyncTransport
    from rota.client._sync.schedules import Schedules
    from rota.client.causes import DeadLetterFilter, ErrorGroup, RedriveResult
    from rota.client.monitoring import (
        AuditEntry,
        Backlog,
        MetricPoint,
        QueueOverview,
        RunningJob,
        SearchResult,
        WorkerRecord,
    )
    from rota.client.records import (
        BatchStats,
        Explanation,
        Failure,
        Group,
        JobPage,
        JobRecord,
        JobSpec,
        Limit,
        QueueStats,
        Schedule,
    )
    from rota.core.serialization import TypedCodec
    from rota.tasks.context import CurrentJob, current_job
    from rota.tasks.outcomes import Fail, Retry, Snooze
    from rota.tasks.resources import Resource
    from rota.tasks.result import Result
    from rota.tasks.task import Task
    from rota.worker.health import QueueHealth, WorkerHealth

__version__ = "0.1.0"

# These are imported when they are first used, because asyncio and dataclasses would double the time that importing Rota
# takes.
_ON_DEMAND = {
    "AuditEntry": "rota.client.monitoring",
    "App": "rota.app",
    "AsyncBatch": "rota.client._async.batch",
    "AsyncJob": "rota.client._async.job",
    "AsyncLease": "rota.client._async.transport",
    "AsyncQueue": "rota.client._async.queue",
    "AsyncSchedules": "rota.client._async.schedules",
    "AsyncStore": "rota.client._async.store",
    "AsyncTransaction": "rota.client._async.transaction",
    "AsyncTransport": "rota.client._async.transport",
    "Backlog": "rota.client.monitoring",
    "BatchStats": "rota.client.records",
    "ErrorGroup": "rota.client.causes",
    "CurrentJob": "rota.tasks.context",
    "DeadLetterFilter": "rota.client.causes",
    "Explanation": "rota.client.records",
    "Fail": "rota.tasks.outcomes",
    "Failure": "rota.client.records",
    "SearchResult": "rota.client.monitoring",
    "Group": "rota.client.records",
    "JobSpec": "rota.client.records",
    "JobPage": "rota.client.records",
    "JobRecord": "rota.client.records",
    "Limit": "rota.client.records",
    "QueueHealth": "rota.worker.health",
    "QueueOverview": "rota.client.monitoring",
    "QueueStats": "rota.client.records",
    "RedriveResult": "rota.client.causes",
    "Resource": "rota.tasks.resources",
    "Result": "rota.tasks.result",
    "Retry": "rota.tasks.outcomes",
    "RunningJob": "rota.client.monitoring",
    "Schedule": "rota.client.records",
    "Schedules": "rota.client._sync.schedules",
    "Snooze": "rota.tasks.outcomes",
    "MetricPoint": "rota.client.monitoring",
    "Task": "rota.tasks.task",
    "TypedCodec": "rota.core.serialization",
    "WorkerHealth": "rota.worker.health",
    "WorkerRecord": "rota.client.monitoring",
    "current_job": "rota.tasks.context",
}

__all__ = [
    "App",
    "AsyncBatch",
    "AsyncJob",
    "AsyncLease",
    "AsyncQueue",
    "AsyncSchedules",
    "AsyncStore",
    "AsyncTransaction",
    "AsyncTransport",
    "AuditEntry",
    "Backlog",
    "Batch",
    "BatchStats",
    "Clock",
    "Codec",
    "CurrentJob",
    "DeadLetterFilter",
    "DuplicateJob",
    "EngineBusy",
    "EngineFull",
    "EngineUnavailable",
    "ErrorGroup",
    "Explanation",
    "Fail",
    "Failure",
    "Group",
    "Job",
    "JobDead",
    "JobPage",
    "JobRecord",
    "JobSpec",
    "JsonCodec",
    "Lease",
    "LeaseLost",
    "Limit",
    "MetricPoint",
    "OutcomeUnknown",
    "PayloadError",
    "PayloadTooLarge",
    "Queue",
    "QueueHealth",
    "QueueOverview",
    "QueueStats",
    "Rate",
    "RedriveResult",
    "Resource",
    "Result",
    "Retry",
    "RotaError",
    "RunningJob",
    "Schedule",
    "Schedules",
    "SchemaMismatch",
    "SearchResult",
    "Snooze",
    "Store",
    "StoreClosed",
    "Task",
    "Transaction",
    "TransactionAborted",
    "TransactionError",
    "Transport",
    "TypedCodec",
    "WorkerHealth",
    "WorkerRecord",
    "aopen",
    "current_job",
    "open",
]


def __getattr__(name: str) -> Any:
    if name not in _ON_DEMAND:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_ON_DEMAND[name]), name)
