"""Rota: a task queue for Python on SQLite, PostgreSQL, Redis or memory.

Define tasks and run workers with `rota.App`, or use queues and transports directly with `rota.open` or `rota.aopen`.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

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
    from rota.client._async.job import AsyncJob, AsyncJobHandle
    from rota.client._async.queue import AsyncQueue
    from rota.client._async.schedules import AsyncSchedules
    from rota.client._async.store import AsyncStore
    from rota.client._async.transaction import AsyncTransaction
    from rota.client._async.transport import AsyncLease, AsyncTransport
    from rota.client._sync.batch import Batch
    from rota.client._sync.job import Job, JobHandle
    from rota.client._sync.queue import Queue
    from rota.client._sync.schedules import Schedules
    from rota.client._sync.store import Store
    from rota.client._sync.transaction import Transaction
    from rota.client._sync.transport import Lease, Transport
    from rota.client.connect import aopen, open
    from rota.client.in_memory import InMemoryTransport
    from rota.client.options import DeadLetterFilter, JobSpec
    from rota.client.records import (
        AuditEntry,
        BatchStats,
        ChildCounts,
        ErrorGroup,
        Explanation,
        Failure,
        Group,
        JobPage,
        JobRecord,
        Limit,
        MetricPoint,
        QueueOverview,
        QueueStats,
        RedriveResult,
        RunningJob,
        Schedule,
        SearchResult,
        Step,
        StreamEntry,
        WorkerRecord,
    )
    from rota.core.clock import Clock
    from rota.core.codecs import Codec, JsonCodec
    from rota.core.rates import Rate
    from rota.core.serialization import TypedCodec
    from rota.tasks.context import CurrentJob, current_job
    from rota.tasks.log_handler import JobLogHandler
    from rota.tasks.outcomes import Fail, Retry, Snooze
    from rota.tasks.resources import Resource
    from rota.tasks.result import Result
    from rota.tasks.task import Task
    from rota.tasks.workflows.definitions import Cancelled, ChildFailed, Signal, StepFailed, atomic
    from rota.worker.errors import WorkerLost
    from rota.worker.observability.health import QueueHealth, WorkerHealth

__version__ = "0.1.0"

# These names are imported on first use, which keeps `import rota` fast.
_LAZY_IMPORTS = {
    "App": "rota.app",
    "AsyncBatch": "rota.client._async.batch",
    "AsyncJob": "rota.client._async.job",
    "AsyncJobHandle": "rota.client._async.job",
    "AsyncLease": "rota.client._async.transport",
    "AsyncQueue": "rota.client._async.queue",
    "AsyncSchedules": "rota.client._async.schedules",
    "AsyncStore": "rota.client._async.store",
    "AsyncTransaction": "rota.client._async.transaction",
    "AsyncTransport": "rota.client._async.transport",
    "AuditEntry": "rota.client.records",
    "Batch": "rota.client._sync.batch",
    "BatchStats": "rota.client.records",
    "Cancelled": "rota.tasks.workflows.definitions",
    "ChildCounts": "rota.client.records",
    "ChildFailed": "rota.tasks.workflows.definitions",
    "Clock": "rota.core.clock",
    "Codec": "rota.core.codecs",
    "CurrentJob": "rota.tasks.context",
    "DeadLetterFilter": "rota.client.options",
    "ErrorGroup": "rota.client.records",
    "Explanation": "rota.client.records",
    "Fail": "rota.tasks.outcomes",
    "Failure": "rota.client.records",
    "Group": "rota.client.records",
    "InMemoryTransport": "rota.client.in_memory",
    "Job": "rota.client._sync.job",
    "JobHandle": "rota.client._sync.job",
    "JobLogHandler": "rota.tasks.log_handler",
    "JobPage": "rota.client.records",
    "JobRecord": "rota.client.records",
    "JobSpec": "rota.client.options",
    "JsonCodec": "rota.core.codecs",
    "Lease": "rota.client._sync.transport",
    "Limit": "rota.client.records",
    "MetricPoint": "rota.client.records",
    "Queue": "rota.client._sync.queue",
    "QueueHealth": "rota.worker.observability.health",
    "QueueOverview": "rota.client.records",
    "QueueStats": "rota.client.records",
    "Rate": "rota.core.rates",
    "RedriveResult": "rota.client.records",
    "Resource": "rota.tasks.resources",
    "Result": "rota.tasks.result",
    "Retry": "rota.tasks.outcomes",
    "RunningJob": "rota.client.records",
    "Schedule": "rota.client.records",
    "Schedules": "rota.client._sync.schedules",
    "SearchResult": "rota.client.records",
    "Signal": "rota.tasks.workflows.definitions",
    "Snooze": "rota.tasks.outcomes",
    "Step": "rota.client.records",
    "StepFailed": "rota.tasks.workflows.definitions",
    "Store": "rota.client._sync.store",
    "StreamEntry": "rota.client.records",
    "Task": "rota.tasks.task",
    "Transaction": "rota.client._sync.transaction",
    "Transport": "rota.client._sync.transport",
    "TypedCodec": "rota.core.serialization",
    "WorkerHealth": "rota.worker.observability.health",
    "WorkerLost": "rota.worker.errors",
    "WorkerRecord": "rota.client.records",
    "aopen": "rota.client.connect",
    "atomic": "rota.tasks.workflows.definitions",
    "current_job": "rota.tasks.context",
    "open": "rota.client.connect",
}

__all__ = [
    "App",
    "AsyncBatch",
    "AsyncJob",
    "AsyncJobHandle",
    "AsyncLease",
    "AsyncQueue",
    "AsyncSchedules",
    "AsyncStore",
    "AsyncTransaction",
    "AsyncTransport",
    "AuditEntry",
    "Batch",
    "BatchStats",
    "Cancelled",
    "ChildCounts",
    "ChildFailed",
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
    "InMemoryTransport",
    "Job",
    "JobDead",
    "JobHandle",
    "JobLogHandler",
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
    "Signal",
    "Snooze",
    "Step",
    "StepFailed",
    "Store",
    "StoreClosed",
    "StreamEntry",
    "Task",
    "Transaction",
    "TransactionAborted",
    "TransactionError",
    "Transport",
    "TypedCodec",
    "WorkerHealth",
    "WorkerLost",
    "WorkerRecord",
    "aopen",
    "atomic",
    "current_job",
    "open",
]


def __getattr__(name: str) -> Any:
    if name not in _LAZY_IMPORTS:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    value = globals()[name] = getattr(import_module(_LAZY_IMPORTS[name]), name)
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
