"""The errors of a run's steps and children."""

from __future__ import annotations

import itertools

from rota.errors import is_store_fault
from rota.model.checkpoints import StepError
from rota.tasks.outcomes import Fail
from rota.tasks.workflows import errors
from rota.tasks.workflows.definitions import StepFailed
from rota.tasks.workflows.progress import Progress


class Failures:
    """What has gone wrong in a run's steps and gathers, and how the job's error record reports it.

    Attributes:
        causes: The original exceptions of the steps that failed in this run, by checkpoint key.
        step_errors: Everything that the steps' functions have raised in this run.
        is_held_back: Whether a step has raised `Snooze`, or asked for a pause.
        retryable: The errors of the parallel steps that end this run. Only one is raised, but the worker honours the
            delays and pauses of all.
        raised: Each `StepFailed` or `ChildFailed` that the workflow has seen in this run, with its checkpoint key.
    """

    def __init__(self, progress: Progress) -> None:
        self.causes: dict[str, BaseException] = {}
        self.is_held_back = False
        self.retryable: list[BaseException] = []
        self.raised: list[tuple[str, Fail]] = []
        self._progress = progress
        self.step_errors: list[BaseException] = []

    def record_step_error(self, error: Exception) -> None:
        """Note an error that a step's function has raised, whether or not it will be retried."""
        self.step_errors.append(error)
        if errors.holds_back_others(error):
            self.is_held_back = True

    def is_outage(self, error: BaseException) -> bool:
        """Return whether the store failed one of Rota's own calls, as opposed to one that a step's function made."""
        return is_store_fault(error) and error not in self.step_errors

    def find(self, key: str) -> str | None:
        """Return the failure that an earlier run has acted on, or has caught before a retry."""
        stored = self._progress.stored
        if key.startswith("step:") and key in stored:  # A worker that knew nothing of the caught failure has run it.
            return stored.get(f"failed:{key}")
        return stored.get(f"failed:{key}") or stored.get(self.caught_key(key))

    def unsaved(self) -> dict[str, str]:
        """Return the failures that the workflow has seen and no step or wait has followed, by checkpoint key."""
        values = {key: self._progress.unsaved.get(f"failed:{key}") for key, _ in self.raised}
        return {key: value for key, value in values.items() if value and not self._progress.stored.get(f"failed:{key}")}

    def unsaved_step_failures(self) -> dict[str, str]:
        """Return those that a retry would not know of. A gather finds out again how its children have ended."""
        unsaved = self.unsaved().items()
        return {key: value for key, value in unsaved if not key.startswith("gather:") and not self.find(key)}

    def caught_key(self, key: str) -> str:
        """Return the checkpoint that keeps a caught failure across retries, but not across a redrive.

        Saving a checkpoint would reset the job's attempts, so these are only offered, which cannot overwrite one.
        Clearing them therefore means moving on to the next number.
        """
        return f"caught:{self._redrives()}:{key}"

    def clearing_key(self) -> str | None:
        """Return the checkpoint that makes the caught failures obsolete, if there are any."""
        prefix = self.caught_key("")
        has_any = any(name.startswith(prefix) for name in self._progress.stored.copy())
        return f"cleared:{self._redrives()}" if has_any else None

    def _redrives(self) -> int:
        return next(number for number in itertools.count() if f"cleared:{number}" not in self._progress.stored)

    def fail(self, key: str, value: str, failure: Fail) -> Fail:
        """Return a failure for the workflow to see. `value` is what later runs need to repeat it."""
        self._progress.unsaved[f"failed:{key}"] = value
        self.raised.append((key, failure))
        return failure

    def explain(self, raised: BaseException) -> None:
        """Attach the original exceptions to the failures, once the workflow's function has ended with `raised`."""
        for key, failure in reversed(self.raised):
            text, stored = self._progress.stored.get(f"failed:{key}"), None
            if isinstance(failure, StepFailed):
                stored = StepError.decode(text or self._progress.unsaved[f"failed:{key}"])
                # Only the run in which the step failed has the original exception. A replay has just a stand-in, so a
                # workflow that inspected `__cause__` could take another path there. That is why it is set only now,
                # after the workflow's function has ended, for middleware, hooks and logs.
                failure.__cause__ = self.causes.get(key) or errors.restore(stored)
            if failure is raised:
                failure.reason = errors.explain(failure, stored, is_permanent=text is not None)
