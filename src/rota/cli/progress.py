"""The last line of the terminal, in which ``rota work`` shows its progress."""

from __future__ import annotations

import shutil
import sys
import threading
import time
from collections import Counter, deque
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from rota.cli.output import counted, duration_text, escape, is_screen
from rota.errors import RotaError

if TYPE_CHECKING:
    from rota import App, JobRecord, Queue

_INTERVAL = 0.5
# The rate is that of the last looks at which jobs had ended.
_LOOKS = 100
_MOST_JOBS = 1_000

# Control sequences of terminals. Only the lines above the last one scroll, because the programs write to the terminal
# themselves. Each sequence leaves the cursor where it was.
_RESERVE = "\n\x1b7\x1b[1;{above}r\x1b8\x1b[1A"
_SHOW = "\x1b7\x1b[{last};1H{text}\x1b[K\x1b8"
_FREE = "\x1b7\x1b[r\x1b[{last};1H\x1b[K\x1b8"


class Look(NamedTuple):
    """How many jobs had ended here, and how many were left, at one moment of the monotonic clock."""

    at: float
    ended: int
    left: int


class Progress(threading.Thread):
    """Shows the progress of a worker in a ``with`` block, if stderr is a terminal."""

    def __init__(self, app: App, queues: list[Queue], outcomes: Counter[str]) -> None:
        super().__init__(name="rota-progress", daemon=True)
        self._app = app
        self._queues = queues
        self._outcomes = outcomes
        self._looks: deque[Look] = deque(maxlen=_LOOKS)
        self._lines = 0
        self._is_over = threading.Event()

    def __enter__(self) -> None:
        if is_screen(sys.stderr):
            self.start()

    def __exit__(self, *error: object) -> None:
        self._is_over.set()
        if self.is_alive():
            self.join()

    def run(self) -> None:
        """Refresh the line until the block ends."""
        # The terminal may be gone.
        with suppress(OSError):
            while not self._is_over.wait(_INTERVAL):
                # The worker reports a store that does not answer.
                with suppress(RotaError):
                    self._show(self._text())
            if self._lines:
                _write(_FREE.format(last=self._lines))

    def _show(self, text: str) -> None:
        columns, lines = shutil.get_terminal_size()
        reserve = "" if lines == self._lines else _RESERVE.format(above=lines - 1)
        self._lines = lines
        _write(reserve + _SHOW.format(last=lines, text=escape(text)[: columns - 1]))

    def _text(self) -> str:
        health = self._app.health()
        done = self._outcomes["done"]
        failed = self._outcomes["dead"] + self._outcomes["retried"]
        text = f"{done} done, {failed} failed"
        running = sum(queue.running for queue in health.queues)
        if not running:
            self._looks.clear()
            return f"{text}, waiting for {find_obstacle(self._queues, health.worker_id)}"
        stats = [queue.stats() for queue in self._queues]
        look = Look(time.monotonic(), done + failed, sum(one.pending + one.processing for one in stats))
        if not self._looks or self._looks[-1].ended != look.ended:
            self._looks.append(look)
        more = "+" if any({"pending", "processing"} & {*one.capped} for one in stats) else ""
        return f"{text}, {running} running, {look.left}{more} to do{speed_text(self._looks[0], self._looks[-1], more)}"


def _write(text: str) -> None:
    sys.stderr.write(text)
    sys.stderr.flush()


def speed_text(first: Look, last: Look, more: str = "") -> str:
    """Return the rate of this worker, and how long the jobs take that are there now."""
    if first.ended == last.ended:
        return ""
    seconds = last.at - first.at
    rate = (last.ended - first.ended) / seconds
    # Other workers may help.
    time_left = last.left / max(rate, (first.left - last.left) / seconds)
    shown = f"{rate:.3g}/s" if rate >= 1 else f"{rate * 60:.3g}/min"
    return f", {shown}, {duration_text(time_left)}{more} left"


def find_obstacle(queues: list[Queue], worker_id: str) -> str:
    """Return what a worker without running jobs waits for."""
    claimed = [job for queue in queues for job in queue.jobs("processing", limit=_MOST_JOBS)]
    others = [job for job in claimed if job.worker_id != worker_id]
    if others:
        workers = ", ".join(sorted({job.worker_id or "" for job in others}))
        return f"{counted(len(others), 'job')} held by {workers} until {_clock(max(map(_deadline, others)))}"
    stats = [queue.stats() for queue in queues]
    due = [one.next_due_at for one in stats if one.next_due_at is not None]
    if due:
        return f"a job that is due at {_clock(min(due))}"
    pending = sum(one.pending for one in stats)
    return f"{counted(pending, 'paused job')}" if pending else "jobs"


def _deadline(job: JobRecord) -> float:
    return job.claim_expires_at or 0


def _clock(instant: float) -> str:
    """Return a time of day on this machine, with its date if that is not today."""
    local = time.localtime(instant)
    is_today = local[:3] == time.localtime()[:3]
    return time.strftime("%H:%M:%S" if is_today else "%Y-%m-%d %H:%M", local)
