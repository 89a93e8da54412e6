"""``/healthz``, ``/readyz`` and ``/metrics`` of a running worker."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from threading import Lock, Thread
from typing import TYPE_CHECKING

from rota.core.clock import monotonic
from rota.worker import metrics
from rota.worker.endpoint import Endpoint, Page
from rota.worker.health import WorkerHealth

if TYPE_CHECKING:
    from rota import QueueStats, Store

# Probes usually wait for a second, and Prometheus for ten.
_PROBE_PATIENCE = 0.8
_SCRAPE_PATIENCE = 2.0
_STATS_INTERVAL = 1.0
# A function that has blocked the event loop for so many seconds is stuck. Until then, it may be slow only.
_LONGEST_BLOCK = 60.0


class Probes:
    """Answers from its creation on the event loop of the worker until it is closed."""

    def __init__(self, address: tuple[str, int], queues: Iterable[str], health: Callable[[], WorkerHealth]) -> None:
        self._health = health
        self._stats = StatsPoller(queues)
        self._loop = asyncio.get_running_loop()
        self._asked_loop_at: float | None = None
        self._endpoint = Endpoint(address, self._page)
        self.address: tuple[str, int] = self._endpoint.server_address[:2]  # type: ignore[assignment]

    def bind(self, store: Store) -> None:
        """Show the queues of this store."""
        self._stats.store = store

    def close(self) -> None:
        """Stop the server."""
        self._endpoint.close()

    def _page(self, path: str) -> Page:
        health = self._health()
        if path == "/healthz":
            stuck = next((queue for queue in health.queues if queue.overdue >= queue.concurrency), None)
            if stuck is not None:
                # They may never end, and only the end of the process frees their slots.
                return Page(503, f"stuck: all handlers of queue {stuck.name!r} are overdue and cannot be ended\n")
            # A resource may block the loop for as long as it needs to open.
            if health.state == "working" and (seconds := self._ask_loop()) > _LONGEST_BLOCK:
                return Page(503, f"stuck: a function has blocked the event loop for {seconds:.0f} seconds\n")
            return Page(200, "alive\n")
        if path == "/readyz":
            if health.state != "working":
                return Page(503, f"not ready: {health.state}\n")
            if health.store_failing_since is not None or self._stats.latest(_PROBE_PATIENCE) is None:
                return Page(503, "not ready: the store does not answer\n")
            return Page(200, "ready\n")
        if path == "/metrics":
            return Page(200, metrics.page(health, self._stats.latest(_SCRAPE_PATIENCE)), metrics.CONTENT_TYPE)
        return Page(404, "see /healthz, /readyz and /metrics\n")

    def _ask_loop(self) -> float:
        """Let the event loop answer soon, and return for how many seconds it has owed an answer."""
        asked_at = self._asked_loop_at
        if asked_at is None:
            asked_at = self._asked_loop_at = monotonic()
            # The loop may be closed.
            with suppress(RuntimeError):
                self._loop.call_soon_threadsafe(self._note_answer)
        return monotonic() - asked_at

    def _note_answer(self) -> None:
        self._asked_loop_at = None


class StatsPoller:
    """Reads the counts of the queues at most once a second, however many clients ask.

    A thread of its own reads them, because a store that hangs must not hold up the answer.
    """

    def __init__(self, queues: Iterable[str]) -> None:
        self._queues = list(queues)
        self.store: Store | None = None
        self._lock = Lock()
        self._answer: Future[dict[str, QueueStats]] | None = None
        self._asked_at = 0.0

    def latest(self, patience: float) -> dict[str, QueueStats] | None:
        """Return the counts of each queue, or ``None`` if the store does not answer in time."""
        with self._lock:
            if self.store is None:
                return None
            is_old = monotonic() > self._asked_at + _STATS_INTERVAL
            if self._answer is None or (is_old and self._answer.done()):
                self._answer, self._asked_at = Future(), monotonic()
                Thread(target=self._ask, args=(self.store, self._answer), name="rota-stats", daemon=True).start()
            answer = self._answer
        try:
            return answer.result(patience)
        except Exception:
            return None

    def _ask(self, store: Store, answer: Future[dict[str, QueueStats]]) -> None:
        try:
            answer.set_result({name: store.queue(name).stats() for name in self._queues})
        except Exception as error:
            answer.set_exception(error)
