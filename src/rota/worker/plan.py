"""What the worker decides, as pure functions: times, random numbers and counts are arguments. All times are seconds."""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

from rota.core.models import Outcome, PauseScope
from rota.tasks.outcomes import Fail, Retry, Snooze
from rota.worker.failures import CannotRun, ProcessError, cause_text, error_text

# -- How a job ends ----------------------------------------------------------------------------------------------------

EndedBy = Literal["lost", "timeout", "overdue", "stopped", "left"]
"""Why the worker ended a handler or gave it up. ``lost``: the claim was lost. ``timeout``: its time was over.
``overdue``: its time was over and it cannot be ended, so it runs on, but the attempt has failed. ``stopped``: the
worker stops and has cancelled it. ``left``: the worker stops and has released the job, although the handler still runs.
"""


class Settlement(NamedTuple):
    """How a claim is to end. Without a ``delay``, a retry waits for the backoff and a release keeps the ready time."""

    outcome: Outcome
    error: str | None = None
    delay: float | None = None
    result: Any = None
    pause: PauseScope | None = None


ACK = Settlement("ack")
RELEASE = Settlement("release")


def settlement(
    result: Any,
    error: BaseException | None,
    ended_by: EndedBy | None,
    timeout: float | None,
    *,
    is_final: bool = False,
) -> Settlement | None:
    """Return what follows from the end of a handler, or ``None`` if the job is not the worker's any more.

    ``is_final``: another attempt is not worth it after this error. Raises an exception if the error is a subclass of
    ``Retry``, ``Fail`` or ``Snooze`` with wrong values.
    """
    if ended_by in ("lost", "overdue", "left"):
        return None
    if ended_by == "timeout":
        return Settlement("retry", str(error) if isinstance(error, ProcessError) else f"timed out after {timeout:g} s")
    if error is None:
        return ACK if result is None else Settlement("ack", result=result)
    if ended_by == "stopped" or isinstance(error, CannotRun):
        return RELEASE
    # A subclass may have set any values, so the constructors check them again.
    if isinstance(error, Snooze):
        snooze = Snooze(error.delay, pause=error.pause)
        return Settlement("release", delay=snooze.delay, pause=snooze.pause)
    if isinstance(error, Fail):
        return Settlement("fail", Fail(error.reason).reason)
    if isinstance(error, Retry):
        retry = Retry(error.delay, error.reason, pause=error.pause)
        return Settlement("retry", retry.reason or cause_text(error), retry.delay, pause=retry.pause)
    # Exceptions that are meant to end a program (SystemExit, KeyboardInterrupt, CancelledError) end only this attempt.
    text = str(error) if isinstance(error, ProcessError) else error_text(error)
    return Settlement("fail" if is_final else "retry", text)


def settle_unreadable(error: BaseException) -> Settlement:
    """Return how a job ends whose payload cannot be decoded. Another attempt would not decode it either (P3)."""
    return Settlement("fail", f"{type(error).__name__}: {error}")


_FIRST_RELEASE, _LONGEST_RELEASE = 1.0, 60.0


def settle_unknown(releases: int, random: float) -> Settlement:
    """Return how a claim ends whose job has a name that this worker has no handler for.

    Another worker, an older or a newer one, may have it. The delay grows, so that the job does not keep workers busy.
    """
    full = min(_FIRST_RELEASE * 2 ** min(releases, 16), _LONGEST_RELEASE)
    return Settlement("release", delay=full - full / 2 * (1 - random))


# -- How much to claim -------------------------------------------------------------------------------------------------

# Beyond the free slots, a worker claims what its handlers finish in so many seconds, but at most MOST_AHEAD jobs.
_AHEAD = 0.05
MOST_AHEAD = 4_000
# The pace of handlers is measured over at least so many seconds with work.
_WINDOW, _LONG_WINDOW = 0.01, 0.25


class Pace(NamedTuple):
    """How many jobs handlers finish in a second with work, and how many jobs to claim ahead of them."""

    rate: float = 0.0
    ahead: int = 0


def measure(pace: Pace, finished: int, busy: float) -> Pace | None:
    """Return the pace after ``finished`` more jobs in ``busy`` seconds, or ``None`` if that is too little to judge."""
    if busy < _WINDOW:
        return None
    rate = finished / busy
    if pace.rate and busy < _LONG_WINDOW:
        rate = (rate + pace.rate) / 2
    # The number can only double, so that one lucky moment does not make this worker claim the jobs of others.
    return Pace(rate, min(int(rate * _AHEAD), 2 * max(finished, pace.ahead), MOST_AHEAD))


def room(live: int, concurrency: int, ahead: int) -> int:
    """Return how many jobs to claim now. It is 0 until half of what was claimed ahead has started."""
    return concurrency + ahead - live if live <= refill_at(concurrency, ahead) else 0


def refill_at(concurrency: int, ahead: int) -> int:
    """Return how many jobs may be left when the worker claims again. So it claims in batches."""
    return concurrency + ahead - max(1, (ahead + 1) // 2)


def surplus(waiting: int, ahead: int, since_arrival: float) -> int:
    """Return how many waiting jobs to release, because the handlers became slow and other workers may be idle."""
    return max(0, waiting - ahead) if since_arrival >= _LONG_WINDOW else 0


# An outcome is usually recorded within milliseconds. If it takes longer than this, the store is the bottleneck.
_LONGEST_RECORDING = 1.0
_MOST_UNRECORDED = 2 * MOST_AHEAD


def is_behind(unrecorded: int, age: float) -> bool:
    """Return whether so many outcomes wait for the store, or the oldest for so long, that no job may be claimed."""
    return unrecorded > _MOST_UNRECORDED or age > _LONGEST_RECORDING


# -- Claims ------------------------------------------------------------------------------------------------------------

_RENEWAL = 0.3
_RENEWAL_RETRY, _LONGEST_RETRY, _SHORTEST_RETRY = 0.1, 1.0, 0.01


PROGRESS_PAUSE = 1.0
"""The progress of the jobs of a queue is stored at most so often, in seconds."""


def renew_after(visibility: float) -> float:
    """Return when to renew a claim: before a third of its time is over, so that there is time for several tries."""
    return visibility * _RENEWAL


def renew_again_after(visibility: float) -> float:
    """Return when to repeat a renewal that failed."""
    return min(max(visibility * _RENEWAL_RETRY, _SHORTEST_RETRY), _LONGEST_RETRY)


# -- Pauses ------------------------------------------------------------------------------------------------------------


def recording_pause(tries: int) -> float:
    """Return the pause after ``tries`` failed tries to record outcomes."""
    return float(min(0.05 * 2 ** min(tries - 1, 10), 1.0))


def outage_pause(tries: int, random: float) -> float:
    """Return the pause after ``tries`` failed calls of a store. It is at most a second (X7)."""
    full = recording_pause(tries)
    return full - full / 4 * random


def is_logged(tries: int) -> bool:
    """Return whether to log this one of many failures in a row: the first, second, fourth, eighth and so on."""
    return tries & (tries - 1) == 0


def sweep_pause(random: float) -> float:
    """Return the pause between two sweeps of a worker."""
    return 30.0 + 30.0 * random


# -- Stopping ----------------------------------------------------------------------------------------------------------

Phase = Literal["finishing", "cancelling", "leaving"]
# Handlers that were cancelled get so long to clean up, and less after a second signal.
CLEANUP, _URGENT_CLEANUP = 2.0, 0.5


def phase(live: int, elapsed: float, grace: float | None, urgent_at: float | None, cleanup: float = CLEANUP) -> Phase:
    """Return what a stopping worker does ``elapsed`` seconds after the first signal. The second came at ``urgent_at``.

    ``cleanup`` is how many seconds handlers get to end after they were cancelled.
    """
    if not live:
        return "leaving"
    end = float("inf") if grace is None else grace
    if urgent_at is not None and urgent_at < end + cleanup:
        end, cleanup = min(end, urgent_at), _URGENT_CLEANUP
        return "finishing" if elapsed < end else "cancelling" if elapsed < urgent_at + cleanup else "leaving"
    return "finishing" if elapsed < end else "cancelling" if elapsed < end + cleanup else "leaving"
