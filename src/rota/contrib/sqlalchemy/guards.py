"""Refuses the uses of a hand-written middleware's session that would lose writes."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from sqlalchemy.orm import Session

from rota.client.running_job import running_job
from rota.contrib.sqlalchemy.activity import Snapshot, pending_changes
from rota.tasks.participants import Participant, Step, current_step
from rota.tasks.workflows.definitions import UsageError
from rota.tasks.workflows.run import job_of_hook

_ADVICE = "replace the middleware with rota.contrib.sqlalchemy.install(app, engine), or open a session there"


class SessionParticipant(Participant):
    """A participant for a `Session`, or for the one inside an `AsyncSession`."""

    def __init__(self, session: Any) -> None:
        self.is_async = not isinstance(session, Session)
        self._value = session
        self._session = to_sync(session)

    async def call_async[T](self, function: Callable[..., T], *args: Any, **kwargs: Any) -> T:
        if not self.is_async:
            return function(*args, **kwargs)
        result: T = await self._value.run_sync(lambda _: function(*args, **kwargs))
        return result


def to_sync(session: Any) -> Session:
    """Return the `Session` that does the work of a sync or async session."""
    return session if isinstance(session, Session) else session.sync_session


def guard(name: str, value: object) -> Participant | None:
    """Return a guard for a middleware's value, if that is a session."""
    asyncio_api = sys.modules.get("sqlalchemy.ext.asyncio")  # Importing it needs greenlet.
    is_session = isinstance(value, Session) or (asyncio_api and isinstance(value, asyncio_api.AsyncSession))
    return _Guard(name, value) if is_session else None


class _Guard(SessionParticipant):
    def __init__(self, name: str, session: Any) -> None:
        super().__init__(session)
        self._name = name
        self._is_committed_by_middleware = self._session.in_transaction()

    def value(self) -> Any:
        if (job := job_of_hook.get()) is not None and job is running_job.get():
            raise RuntimeError(f"{self._name}() is the job's session, which cannot commit a hook's writes: {_ADVICE}")
        if (step := current_step.get()) and self in step.state:
            if self._is_committed_by_middleware:
                raise self._lost_at_wait(step)
            if step.is_parallel:
                raise UsageError(f"{step.label} would share {self._name}() with the other parallel steps: {_ADVICE}")
        return self._value

    @contextmanager
    def step(self, step: Step) -> Iterator[Callable[[], None]]:
        """Also catch the writes to a row or session that the step was handed."""

        def check() -> None:
            if Snapshot.of(self._session).adds_to(self._before):
                raise self._lost_at_wait(step)

        step.state[self] = None
        if step.is_parallel:  # A connection cannot be shared between steps, so this is all that can be checked.
            yield lambda: self._check_pending(step)
        elif step.is_atomic:  # Its transaction may be this session's.
            yield lambda: None
            check()
        else:
            yield check

    def prepare(self, *, is_parallel: bool) -> None:
        self._before = Snapshot.of(self._session)

    def _check_pending(self, step: Step) -> None:
        if pending_changes(self._session).keys() - self._before.pending.keys():
            raise self._lost_at_wait(step)

    def _lost_at_wait(self, step: Step) -> UsageError:
        return UsageError(
            f"{step.label} uses the session of {self._name}(), so a wait or a retry would roll back its writes, "
            f"although the step would not run again: {_ADVICE}"
        )
