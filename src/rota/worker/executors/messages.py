"""The messages between the worker and its child processes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from rota.model.output import Remainder
from rota.model.rows import Claim
from rota.worker.decisions import Decision


@dataclass
class LoggerConfig:
    """The settings of one of the worker's loggers."""

    name: str
    level: int
    propagate: bool
    disabled: bool
    handlers: list[str]
    """The `repr` of each handler, which identifies it across processes."""
    truncated_files: list[str]
    """The paths that its handlers have opened with `mode="w"`."""


@dataclass
class Setup:
    """To the child: everything that it needs before its first job."""

    tasks: list[tuple[str, str]]
    """The module and name of each task."""
    modules: list[str]
    middleware: dict[str | None, Counter[str]]
    """What `describe_middleware` returns in the worker."""
    store: Any
    uses_django: bool
    django_databases: dict[str, Any]
    start_method: str | None
    """The worker's `multiprocessing` start method, for tasks that start processes themselves."""
    loggers: list[LoggerConfig]
    max_memory: int | None
    stack_interval: float
    """The seconds between two `Stack` messages about a running job."""


@dataclass
class RunJob:
    """To the child: run a job. The claim's payload is JSON, whatever the store's codec."""

    queue: str
    task: str | None
    claim: Claim


@dataclass
class Interrupt:
    """To the child, on the control pipe: raise `Interrupted` in the running task."""

    reason: str


@dataclass
class Stopping:
    """To the child, on the control pipe: the worker is shutting down, so a workflow should not start another step."""


@dataclass
class Loaded:
    """From the child: it has imported the app, and is about to open its resources."""


@dataclass
class Ready:
    """From the child: its resources are open."""


@dataclass
class Refused:
    """From the child: it cannot run jobs as the worker would."""

    reason: str


@dataclass
class Log:
    """From the child: a log record for one of the worker's log handlers."""

    logger: str
    handler: str
    attributes: dict[str, Any]
    is_filtered: bool
    """Whether the child has applied the handler's filters."""


@dataclass
class JobCall:
    """From the child: repeat a call on the worker's copy of the job."""

    function: Callable[..., None]
    args: tuple[Any, ...]


@dataclass
class Stack:
    """From the child: where its job is. One is also sent just before an `Interrupt` takes effect."""

    frames: str | None


@dataclass
class StopWorker:
    """From the child: a task has called `app.stop()` or `app.finish()`."""

    now: bool
    finish: bool


@dataclass
class Closed:
    """From the child: its resources are closed, and it will exit once its tasks' threads have ended."""


@dataclass
class Finished:
    """From the child: the task returned or raised."""

    decision: Decision
    """Without its result and exception. They travel in `value`, since they may fail to pickle or unpickle."""
    value: bytes
    value_type: str
    traceback: str | None
    markers: dict[str, object]
    recycle_reason: str | None
    """Why the child must not run another job."""
    output: Remainder | None
    """The last log lines, which the worker stores with the outcome."""


type ChildMessage = Loaded | Ready | Refused | Log | JobCall | Stack | StopWorker | Closed | Finished
