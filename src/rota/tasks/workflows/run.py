"""The state of one run of a workflow, and the rules that keep its replay sound. Nothing here does I/O."""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from rota.client.context import QueueContext
from rota.core import validation
from rota.core.checkpoints import CANCEL, CANCEL_RAISED, StepError, label
from rota.core.clock import monotonic
from rota.core.models import CheckpointRow, Claim
from rota.core.output import Output
from rota.errors import is_store_fault
from rota.tasks.outcomes import Fail, defer_if_outage
from rota.tasks.stop_signals import is_worker_stopping
from rota.tasks.workflows import errors
from rota.tasks.workflows.definitions import Cancelled, ChildFailed, StepFailed, Suspended, UsageError

if TYPE_CHECKING:
    import asyncio

MAX_NAMES = 10_000
MAX_BYTES = 16 * 1024 * 1024
# Seconds in which parallel branches get to start their next step, or to be cancelled.
BRANCH_INTERVAL = 0.01
# Seconds for which others wait for a branch that is between steps. It may be waiting for them, as with a lock.
SHIELD_INTERVAL = 1.0

_current_step: ContextVar[tuple[Run, str] | None] = ContextVar("rota_current_step", default=None)
_shielded_run: ContextVar[Run | None] = ContextVar("rota_shielded_run", default=None)
_creation_lock = threading.Lock()


class WorkflowJob(Protocol):
    """What steps, streams and spending need from the worker's `TrackedJob`."""

    claim: Claim
    workflow: Run | None
    """Created by the first step or wait, or because the job is a child. Other jobs never have one."""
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


def running_task() -> asyncio.Task[Any] | None:
    """Return the calling asyncio task, if there is one, without importing asyncio."""
    try:
        task: asyncio.Task[Any] | None = sys.modules["asyncio"].current_task()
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
        is_requested: Whether this run has seen a request to cancel.
        is_cancelled: Whether it has raised `Cancelled`.
        has_branches: Whether a thread or asyncio task of the workflow has entered a step or shield.
        branch_tasks: The asyncio tasks among them.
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
        self.is_requested = False
        self.is_cancelled = False
        self.has_branches = False
        self.branch_tasks: set[asyncio.Task[Any]] = set()
        self._began_with_request = False
        self._shields: set[object] = set()
        self._idle_since = 0.0
        self._inherited_errors = _handled_errors()  # An inline drain can run inside another workflow's handler.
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
        if not self.is_loaded:
            self._began_with_request = CANCEL in self.stored
        self.is_requested |= CANCEL in self.stored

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
        return bool(self._raised) or self.is_cancelled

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
            self.failing[key] = value

    def find_failure(self, key: str) -> str | None:
        """Return the failure that an earlier run has acted on."""
        return self.stored.get(f"failed:{key}")

    def release(self, key: str, failure: Fail) -> Fail:
        """Return a failure to raise. It may hide the others that were held, so those are stored with it."""
        with self._lock:
            self.unsaved |= {f"failed:{name}": value for name, value in self.failing.items()}
            self.failing.clear()
            self._raised.append((key, failure))
        return failure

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

    @contextmanager
    def shield(self) -> Iterator[None]:
        """Enclose a block whose steps and waits ignore a request to cancel."""
        token, shield = _shielded_run.set(self), object()
        self._shields.add(shield)
        self._record_branch()
        try:
            yield
        except BaseException as error:
            # Only steps can be protected from a TaskGroup. A retry does what the rest of the block would have done.
            if self.is_cancelled and _is_asyncio_cancellation(error) and not self.must_interrupt():
                advice = "move what it awaits, such as a lock or a connection, into a step"
                self.abort(RuntimeError(f"asyncio cancelled a job.shield() block between its steps: {advice}"))
            raise
        finally:
            self._idle_since = monotonic()
            self._shields.discard(shield)
            _shielded_run.reset(token)

    def is_shielded(self) -> bool:
        """Return whether the caller is inside `shield`, or is handling an error that calls for compensation."""
        return _shielded_run.get() is self or any(
            BaseExceptionGroup("", [error]).subgroup((Cancelled, StepFailed, ChildFailed))
            for error in _handled_errors()
            if error not in self._inherited_errors
        )

    @property
    def may_miss_request(self) -> bool:
        """Whether a request may have come during this run without effect, so that it must end the job's next delay."""
        return not self._began_with_request and not self.is_cancelled

    def must_hold_cancellation(self, *, is_interrupted: bool) -> bool:
        """Return whether a branch has to wait before it raises `Cancelled`.

        It waits for running steps, so that no compensation overtakes them, and for other shields, which a TaskGroup
        would interrupt. Failures go first, because an earlier run may have raised them before the request came.

        Args:
            is_interrupted: Whether asyncio has cancelled the branch. A TaskGroup does that only once.
        """
        if is_interrupted and self.is_cancelled:
            return False
        if self._shields:  # If this was too short for them, the job is retried.
            return self._is_busy(SHIELD_INTERVAL * self.job.claim.attempts**3)
        return self._is_busy(BRANCH_INTERVAL if self.has_branches else 0)

    @property
    def must_hold_wait(self) -> bool:
        """Whether branches that `asyncio.gather` left behind at `Cancelled` are in a step, which rules out a wait."""
        return self.is_cancelled and bool(self._active) and not self.is_branch and _current_step.get() is None

    @property
    def has_live_branches(self) -> bool:
        """Whether an asyncio task of the workflow is in a step or shield, or may be about to enter one."""
        is_working = bool(self._shields) or self._is_busy(SHIELD_INTERVAL)
        return is_working and not all(task.done() for task in self.branch_tasks)

    def _is_busy(self, idle_seconds: float) -> bool:
        return bool(self._active or self.failing) or monotonic() < self._idle_since + idle_seconds

    def cancel(self, key: str | None = None, outcomes: Iterable[Any] = ()) -> Cancelled:
        """Return the exception that a step or wait raises, or without `key` a child that must not run again."""
        if key is not None and not self.is_cancelled:
            self.unsaved[CANCEL_RAISED] = key  # Saving this gives the compensation attempts of its own.
        self.is_cancelled = True
        return Cancelled(f"job {self.job.claim.id} was cancelled" + (f" at {label(key)}" if key else ""), outcomes)

    def must_interrupt(self) -> bool:
        """Return whether asyncio's cancellation of a shielded step may come from the worker, and so must reach it."""
        if is_worker_stopping.get()():
            self.suspend()  # If it came from a TaskGroup after all, the job must not end without the step.
            return True
        return bool(self.job.lost.is_set())

    def is_cancellation(self, error: BaseException) -> bool:
        """Return whether an error that has escaped from the workflow ends it as cancelled."""
        return self.is_cancelled and BaseExceptionGroup("", [error]).split(Cancelled)[1] is None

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
        self._record_branch()
        try:
            with self._lock:
                self._check_rules(key, waits)
                self._used.add(key)
            yield key
        except (Exception, SystemExit) as error:
            if isinstance(error, StepFailed | ChildFailed):
                raise
            raise self.abort(defer_if_outage(error) if self.is_outage(error) else error) from None
        finally:
            self._idle_since = monotonic()
            self._active.discard(key)

    def _record_branch(self) -> None:
        if self.is_branch:
            self.has_branches = True
            if task := running_task():
                self.branch_tasks.add(task)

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


def _handled_errors() -> list[BaseException]:
    """Return the exception that the caller is handling, and those during whose handling it was raised."""
    handled: list[BaseException] = []
    error = sys.exception()
    while error is not None and error not in handled:
        handled.append(error)
        error = error.__context__
    return handled


def _is_asyncio_cancellation(error: BaseException) -> bool:
    return "asyncio" in sys.modules and isinstance(error, sys.modules["asyncio"].CancelledError)


def _is_failure_group(error: BaseException, member: Fail) -> bool:
    """Return whether an error is a group of nothing but failed steps, which a retry would not help."""
    if not isinstance(error, BaseExceptionGroup) or error.split((StepFailed, Cancelled))[1] is not None:
        return False
    return error.subgroup(lambda other: other is member) is not None
