"""The HTTP server for `/healthz`, `/readyz` and `/metrics`. Imported only when a worker is given a health port."""

from __future__ import annotations

import asyncio
import socket
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any, NamedTuple

from rota.records import QueueStats, WorkerHealth
from rota.tasks.lazy_store import LazyStore
from rota.utils.clock import monotonic
from rota.utils.threads import call_in_daemon_thread
from rota.worker.observability.metrics import TaskKey, TaskMetrics
from rota.worker.observability.prometheus import CONTENT_TYPE, WorkerCollector, exposition

# Kubernetes probes time out after a second by default, and Prometheus scrapes after ten.
PROBE_TIMEOUT = 0.8
SCRAPE_TIMEOUT = 2.0
STATS_TTL = 1.0
MAX_LOOP_BLOCK = 60.0
MAX_BLOCKAGE = 60.0
# Each connection takes a thread and one of the file descriptors that jobs need.
MAX_CONNECTIONS = 16


class Response(NamedTuple):
    """An HTTP response."""

    status: int
    text: str
    content_type: str = "text/plain; charset=utf-8"


class HealthServer:
    """Serves probes and metrics until closed. Must be created on the worker's event loop."""

    def __init__(
        self,
        address: tuple[str, int],
        stats: StatsCache,
        health: Callable[[], WorkerHealth],
        task_metrics: Callable[[], Mapping[TaskKey, TaskMetrics]],
    ) -> None:
        self._stats = stats
        self._health = health
        self._task_metrics = task_metrics
        self._loop = asyncio.get_running_loop()
        self._pinged_at: float | None = None
        routes = {"/healthz": self._liveness, "/readyz": self._readiness, "/metrics": self._metrics}
        try:
            self._server = _Server(address, routes)
        except OSError as error:
            raise RuntimeError(f"the health server cannot listen on {address[0]} port {address[1]}: {error}") from error
        self.address: tuple[str, int] = self._server.socket.getsockname()[:2]
        threading.Thread(target=self._server.serve_forever, name="rota-health", daemon=True).start()

    def close(self) -> None:
        """Stop listening."""
        self._server.shutdown()
        self._server.server_close()

    def _liveness(self) -> Response:
        health = self._health()
        if health.blocked_since is not None and (seconds := time.time() - health.blocked_since) > MAX_BLOCKAGE:
            return Response(503, f"stuck: {health.blocked_by} has been hanging for {seconds:.0f} seconds\n")
        # While the worker starts, a resource may block the loop for as long as it needs.
        if health.state == "working" and (seconds := self._ping_loop()) > MAX_LOOP_BLOCK:
            return Response(503, f"stuck: the event loop has been blocked for {seconds:.0f} seconds\n")
        return Response(200, "alive\n")

    def _readiness(self) -> Response:
        health = self._health()
        if health.state != "working":
            return Response(503, f"not ready: {health.state}\n")
        if health.store_failing_since is not None or self._stats.get(PROBE_TIMEOUT) is None:
            return Response(503, "not ready: the store is unavailable\n")
        if health.blocked_by is not None:
            return Response(503, f"not ready: {health.blocked_by} is hanging\n")
        if conflicts := [queue.conflict for queue in health.queues if queue.conflict]:
            return Response(503, "".join(f"not ready: {conflict}\n" for conflict in conflicts))
        return Response(200, "ready\n")

    def _metrics(self) -> Response:
        collector = WorkerCollector(self._health(), self._task_metrics(), self._stats.get(SCRAPE_TIMEOUT))
        return Response(200, exposition(collector), CONTENT_TYPE)

    def _ping_loop(self) -> float:
        """Ping the event loop, and return the age of the oldest unanswered ping."""
        pinged_at = self._pinged_at
        if pinged_at is None:
            pinged_at = self._pinged_at = monotonic()
            with suppress(RuntimeError):  # The loop is closed.
                self._loop.call_soon_threadsafe(self._pong)
        return monotonic() - pinged_at

    def _pong(self) -> None:
        self._pinged_at = None


class StatsCache:
    """Reads queue statistics at most once a second, in a thread so that a hung store cannot block a probe."""

    def __init__(self, binding: LazyStore, queues: list[str]) -> None:
        self._binding = binding
        self._queues = queues
        self._lock = threading.Lock()
        self._future: Future[dict[str, QueueStats]] | None = None
        self._expires_at = 0.0

    def get(self, timeout: float) -> dict[str, QueueStats] | None:
        """Return each queue's statistics, or `None` if the store does not respond in time."""
        store = self._binding.opened
        if store is None:
            return None
        with self._lock:
            if self._future is None or (self._future.done() and monotonic() > self._expires_at):
                self._expires_at = monotonic() + STATS_TTL
                self._future = call_in_daemon_thread(
                    "rota-stats", lambda: {name: store.queue(name).stats() for name in self._queues}
                )
            future = self._future
        try:
            return future.result(timeout)
        except Exception:
            return None


class _Server(ThreadingTCPServer):
    # `ThreadingHTTPServer` would add a reverse DNS lookup, which can delay start-up by many seconds.
    daemon_threads = True
    # On Windows, this option would let two workers bind the same port.
    allow_reuse_address = sys.platform != "win32"
    request_queue_size = socket.SOMAXCONN

    def __init__(self, address: tuple[str, int], routes: Mapping[str, Callable[[], Response]]) -> None:
        self.routes = routes
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self._slots = threading.Semaphore(MAX_CONNECTIONS)
        self._connections: list[socket.socket] = []
        super().__init__(address, _RequestHandler)

    def process_request(self, request: Any, client_address: Any) -> None:
        if not self._slots.acquire(blocking=False):
            # Refusing the new connection would let slow clients fail the probes. Stop waiting for the oldest requests
            # instead. Those that have already arrived are still answered.
            for connection in self._connections[: MAX_CONNECTIONS // 2]:
                with suppress(OSError):
                    connection.shutdown(socket.SHUT_RD)
            self._slots.acquire()
        self._connections.append(request)
        super().process_request(request, client_address)

    def close_request(self, request: Any) -> None:
        super().close_request(request)
        self._connections.remove(request)
        self._slots.release()

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exception(), OSError):
            super().handle_error(request, client_address)


class _RequestHandler(BaseHTTPRequestHandler):
    timeout = 5.0
    server: _Server

    def do_GET(self) -> None:
        route = self.server.routes.get(self.path.partition("?")[0])
        response = route() if route else Response(404, "see /healthz, /readyz and /metrics\n")
        body = response.text.encode()
        self.send_response(response.status)
        self.send_header("Content-Type", response.content_type)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("Content-Security-Policy", "default-src 'none'")
        self.send_header("X-Content-Type-Options", "nosniff")
        self.send_header("Cache-Control", "no-store")
        self.end_headers()
        if self.command == "GET":
            self.wfile.write(body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def log_message(self, format: str, *args: Any) -> None:
        """Keep probes out of stderr."""
