"""The state of one run of a workflow, and the rules that keep its replay sound. Nothing here does I/O."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any, NamedTuple, Protocol

from rota.client.context import QueueContext
from rota.core import validation
from rota.core.checkpoints import CANCEL, CANCEL_RAISED, CANCELLED, StepError, label
from rota.core.clock import monotonic
from rota.core.models import CheckpointRow, Claim
from rota.core.output import Output
from rota.errors import is_store_fault
from rota.tasks.outcomes import Fail, defer_if_outage
from rota.tasks.workflows import errors
from rota.tasks.workflows.definitions import Cancelled, ChildFailed, StepFailed, Suspended, UsageError

MAX_NAMES = 10_000
MAX_BYTES = 16 * 1024 * 1024

is_worker_stopping: ContextVar[Callable[[], bool]] = ContextVar("rota_is_worker_stopping", default=lambda: False)
_current_step: ContextVar[tuple[Run, str] | None] = ContextVar("rota_current_step", default=None)
_creation_lock = threading.Lock()


class WorkflowJob(Protocol):
    """What steps, streams and spending need from the worker's `TrackedJob`."""

    claim: Claim
    workflow: Run | None
    """Created by the first step or wait, so other jobs never have one."""
    output: Output | None
    """Created by the first entry or log line."""
    has_ended: bool
    """Whether the handler has returned, and its output has had its last flush."""
    owner: int | None
    """The `caller_id` of the handler. `None` outside a run."""
    yield_at: float
    """The monotonic time at which half of the handler's timeout has passed."""
    spend_calls: int
    is_final: Callable[[Claim, Exception], bool]
    """Tells whether an error would dead-letter the job."""

    @property
    def context(self) -> QueueContext: ...

    @property
    def lost(self) -> Any: ...

    def record_checkpoint(self, is_committed: bool) -> None: ...


class Wait(NamedTuple):
    """Why a run ended early. Without a checkpoint to wait for, the job is ready again at once."""

    key: str | None = None
    until: int = 0


def running_task() -> object | None:
    """Return the calling asyncio task, if there is one, without importing asyncio."""
    try:
        task: object = sys.modules["asyncio"].current_task()
    except (KeyError, RuntimeError):
        return None
    return task


def caller_id() -> int:
    """Identify the calling asyncio task, or else the thread."""
    task = running_task()
    return threading.get_ident() if task is None else id(task)


class Run:
    """One run of a workflow, from the claim until it finishes, fails or waits.

    Attributes:
        stored: The job's checkpoints by name, once `is_loaded`.
        wait: Set once the run is suspended. The worker then releases the job, whatever the task goes on to do.
        error: Set instead of `wait` if the run ended with an error that the workflow must not see.
        failing: The failures of steps that are waiting for their parallel steps, by checkpoint name.
        unsaved: The failures that the workflow has seen, by checkpoint name. The next step or wait stores them. If
            there is none, nothing depends on them, and a redrive can try again.
        causes: The original exceptions of the steps that failed in this run.
        cancellation: The `Cancelled` that this run has raised, or is about to.
    """

    def __init__(self, job: WorkflowJob) -> None:
        self.job = job
        self.stored: dict[str, str] = {}
        self.is_loaded = False
        self.wait: Wait | None = None
        self.error: BaseException | None = None
        self.failing: dict[str, str] = {}
        self.unsaved: dict[str, str] = {}
        self.causes: dict[str, BaseException] = {}
        self.cancellation: Cancelled | None = None
        self._raised: list[tuple[str, Fail]] = []
        self._step_errors: list[BaseException] = []
        self._lock = threading.Lock()
        self._size = 0
        self._has_saved = False
        self._used: set[str] = set()
        self._active: set[str] = set()
        self._cancelled: dict[int | None, str] = {}

    @classmethod
    def of(cls, job: WorkflowJob) -> Run:
        """Return a job's run, creating it on first use."""
        if job.owner is None:
            raise RuntimeError(
                "steps and waits need a running job: enqueue the task instead of calling it, and in a test, use "
                "app.testing() and app.drain()"
            )
        with _creation_lock:
            job.workflow = job.workflow or cls(job)
        return job.workflow

    def now(self) -> int:
        """Read the store's clock."""
        return self.job.context.session.engine.now()

    # Checkpoints

    def record_loaded(self, rows: Iterable[CheckpointRow]) -> None:
        """Add checkpoints that were read from the store. A parallel loop may have saved a newer one meanwhile."""
        with self._lock:
            for row in rows:
                self.stored.setdefault(row.name, row.value)
            self._size = sum(len(value.encode()) for value in self.stored.values())

    def check_size(self, key: str, value: str) -> None:
        """Refuse a checkpoint that would make the job too expensive to resume."""
        if self._size_with(key, value) > MAX_BYTES:
            raise UsageError(
                f"{label(key)} takes the job's checkpoints over {MAX_BYTES >> 20} MiB: return references to large data"
            )

    def record_saved(self, key: str, value: str) -> None:
        """Add a checkpoint that has been committed."""
        with self._lock:
            self._size = self._size_with(key, value)
            self.stored[key] = value
        self._has_saved = True
        self.job.record_checkpoint(is_committed=True)

    def _size_with(self, key: str, value: str) -> int:
        return self._size + len(value.encode()) - len(self.stored.get(key, "").encode())

    # Suspension

    def suspend(self, key: str | None = None, until: int = 0) -> Suspended:
        """End the run until a checkpoint exists or a time has come. Returns the exception to raise."""
        if self.error is None:
            self.wait = Wait(key, until)
        return Suspended()

    def abort(self, error: BaseException) -> Suspended:
        """End the run with an error, past the workflow's handlers. Returns the exception to raise."""
        if self.wait is None and self.error is None:
            errors.add_callers(error)
            self.error = error
        return Suspended()

    def check_not_suspended(self) -> None:
        """Suspend the run again if the task has swallowed the exception."""
        if self.wait is not None or self.error is not None:
            raise Suspended

    def yield_if_due(self) -> None:
        """Give the job back between two steps, rather than be interrupted in the middle of one."""
        self.check_not_suspended()
        is_due = is_worker_stopping.get()() or monotonic() > self.job.yield_at
        if self.job.lost.is_set() or (is_due and self._has_saved and self._is_alone()):
            raise self.suspend()

    # Failures

    @property
    def has_failures(self) -> bool:
        """Whether this run has raised a failure in the workflow."""
        return bool(self._raised) or self.cancellation is not None

    def is_outage(self, error: BaseException) -> bool:
        """Return whether the store failed one of Rota's own calls, as opposed to one that a step's function made."""
        return is_store_fault(error) and error not in self._step_errors

    def must_hold(self, key: str) -> bool:
        """Return whether a failure has to wait for parallel steps. Of several, every run raises the same one first."""
        with self._lock:
            return bool(self._active) or (key in self.failing and key != min(self.failing))

    def hold(self, key: str, value: str) -> None:
        """Keep a failure from the workflow until `release`."""
        with self._lock:
            if value != CANCELLED:  # See `hold_cancellation`.
                self.failing[key] = value

    def find_failure(self, key: str) -> str | None:
        """Return the failure that an earlier run has acted on, which may be `CANCELLED`."""
        if self.stored.get(CANCEL_RAISED) == key and self.hold_cancellation(key):
            return CANCELLED
        return self.stored.get(f"failed:{key}")

    def release(self, key: str, failure: Fail) -> Fail:
        """Return a failure to raise. It may hide the others that were held, so those are stored with it."""
        self._release_held()
        self._raised.append((key, failure))
        return failure

    def _release_held(self) -> None:
        with self._lock:
            self.unsaved |= {f"failed:{name}": value for name, value in self.failing.items()}
            self.failing.clear()

    def final_error(self, raised: BaseException) -> BaseException:
        """Return the error that the job ends with, given what its function raised."""
        if self.error is not None:
            return self.error
        uncaught = None
        for key, failure in reversed(self._raised):
            text, stored = self.stored.get(f"failed:{key}"), None
            if isinstance(failure, StepFailed):
                stored = StepError.decode(text or self.unsaved[f"failed:{key}"])
                # Only now, because the workflow must not depend on what later runs lack.
                failure.__cause__ = self.causes.get(key) or errors.restore(stored)
            if failure is raised or _is_failure_group(raised, failure):
                failure.reason = errors.explain(failure, stored, is_permanent=text is not None)
                uncaught = failure
        return uncaught or raised

    # Cancellation

    @property
    def can_be_cancelled(self) -> bool:
        """Whether no step or wait has raised `Cancelled` yet, in this run or an earlier one."""
        return self.cancellation is None and CANCEL_RAISED not in self.stored

    @property
    def may_miss_request(self) -> bool:
        """Whether this run has seen no cancellation request. One that arrives now cannot end the job's next delay."""
        return self.can_be_cancelled and CANCEL not in self.stored

    def hold_cancellation(self, key: str) -> bool:
        """Choose the step or wait that raises `Cancelled`. Return False if this run has chosen another."""
        with self._lock:
            if self.cancellation is not None:
                return False
            self.cancellation = Cancelled(f"job {self.job.claim.id} was cancelled at {label(key)}")
            # It is held and stored like the failure of a step, and sorts before all of those.
            self.failing[CANCEL] = key
        return True

    def release_cancellation(self, key: str) -> Cancelled:
        """Return the exception to raise. A step that it interrupts has not run, and may be called again."""
        assert self.cancellation is not None
        self._release_held()
        if key.startswith("step:"):
            self._used.discard(key)
        return self.cancellation

    def is_cancellation(self, error: BaseException) -> bool:
        """Return whether an error that has escaped from the workflow ends it as cancelled."""
        return self.cancellation is not None and BaseExceptionGroup("", [error]).split(Cancelled)[1] is None

    # Rules

    @property
    def is_branch(self) -> bool:
        """Whether the caller is a thread or asyncio task that the workflow has started."""
        return caller_id() != self.job.owner

    @contextmanager
    def enter(self, kind: str, name: str, *, waits: bool) -> Iterator[str]:
        """Enclose a step, loop or wait, and yield the name of its checkpoint."""
        self.check_not_suspended()
        key = f"{kind}:{validation.name(name, 'name')}"
        self._active.add(key)
        try:
            with self._lock:
                self._check_rules(key, waits)
                self._used.add(key)
            yield key
        except (Exception, SystemExit) as error:
            if isinstance(error, StepFailed | ChildFailed) or error is self.cancellation:
                raise
            raise self.abort(defer_if_outage(error) if self.is_outage(error) else error) from None
        finally:
            self._active.discard(key)

    def record_cancelled(self, key: str) -> None:
        """Forbid further steps in the branches that can see asyncio cancel a step."""
        self._cancelled.setdefault(caller_id(), key)
        self._cancelled.setdefault(self.job.owner, key)

    @contextmanager
    def calling(self, key: str) -> Iterator[None]:
        """Enclose the call of a step's function."""
        token = _current_step.set((self, key))
        try:
            yield
        except Exception as error:
            self._step_errors.append(error)
            raise
        finally:
            _current_step.reset(token)
        if self.job.lost.is_set():  # The function may have returned early, so its value must not be stored.
            raise self.suspend()

    def check_can_ack(self) -> None:
        """Refuse an ack that would finish the job before the workflow has."""
        self.check_not_suspended()
        self._check_outside_step("ack()")

    def _check_rules(self, key: str, waits: bool) -> None:
        subject = label(key)
        self._check_outside_step(subject)
        if self._cancelled and (cancelled := self._cancelled.get(caller_id())):
            raise UsageError(
                f"{subject} follows the cancellation of {label(cancelled)}, which the next run may not repeat: put "
                "timeouts and races inside one step"
            )
        if key in self._used:
            raise UsageError(f"{subject} is used twice in one run: put the item's ID in the name, or use loop()")
        if len(self._used) >= MAX_NAMES:
            raise UsageError(f"{subject} exceeds the limit of {MAX_NAMES:,} steps per job: use loop()")
        if waits and not self._is_alone():
            raise UsageError(
                f"{subject} suspends the whole job, so it cannot run beside other steps or in another thread or "
                "asyncio task: make each branch a task, and use gather()"
            )

    def _check_outside_step(self, subject: str) -> None:
        match _current_step.get():
            case (run, key) if run is self:
                raise UsageError(
                    f"{subject} is inside {label(key)}, which later runs skip: call it from the task itself"
                )

    def _is_alone(self) -> bool:
        return len(self._active) == 1 and not self.is_branch


def _is_failure_group(error: BaseException, member: Fail) -> bool:
    """Return whether an error is a group of nothing but failed steps, which a retry would not help."""
    if not isinstance(error, ExceptionGroup) or error.split((StepFailed, Cancelled))[1] is not None:
        return False
    return error.subgroup(lambda other: other is member) is not None
