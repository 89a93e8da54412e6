"""Sends commands, and decides which failures are safe to retry.

The command methods of redis-py are not used: they may repeat a write, and they raise the same exception whether or not
the command was sent.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from redis import Connection, ResponseError

from rota.core import forks
from rota.core.timeouts import reply_timeout
from rota.engines.base.executor import PoolExecutor, back_off
from rota.engines.base.statements import Statement
from rota.engines.valkey.config import Config
from rota.engines.valkey.connection import Node, Router, send, stringify
from rota.engines.valkey.errors import (
    DRIVER_ERRORS,
    RECONNECT,
    SLOT_MIGRATING,
    TRANSIENT,
    ValkeyErrors,
    error_code,
    had_no_effect,
    is_missing_function,
)
from rota.engines.valkey.functions import Functions
from rota.errors import EngineUnavailable, OutcomeUnknown

T = TypeVar("T")
Request = tuple[Statement, Sequence[Any]]

PIPELINE = Statement("PIPELINE")
"""Takes a list of read-only requests and returns their replies, using one round trip per server."""

MAX_ATTEMPTS = 15
# About 30 seconds.
MAX_ATTEMPTS_WHILE_MIGRATING = 400
REPLICATION_TIMEOUT = 5.0

# If a failover loses one of these calls, a job runs again but none is lost. They wait briefly for replicas and then go
# on without them, because a claim that is reported as failed costs its jobs an attempt.
LEASE_FUNCTIONS = frozenset({"claim", "settle", "save_checkpoint", "commit_with_lease"})
LEASE_REPLICATION_TIMEOUT = 0.5
# These never wait. Replication is ordered, so the next write that does wait covers them.
UNCONFIRMED_FUNCTIONS = frozenset(
    {"heartbeat", "lock_leases", "prepare_enqueue", "prepare_signal", "renew_locks", "release_locks"}
)


class ValkeyExecutor(PoolExecutor):
    """Runs operations on a server, on the primary that Sentinel names, or on a cluster."""

    _errors: ValkeyErrors

    def __init__(self, config: Config, errors: ValkeyErrors, functions: Functions) -> None:
        super().__init__(config.pool, errors)
        self._config = config
        self._functions = functions
        self._default_key = f"{config.prefix}{{store}}"
        self._router = forks.ProcessLocal(partial(Router, config, errors))
        self._slots = forks.ProcessLocal(lambda: threading.Semaphore(config.pool.size))

    def execute(self, statement: Statement, values: Sequence[Any], *, read_only: bool) -> Any:
        """Run a command or function. A write that may have taken effect is never repeated."""
        if statement == PIPELINE:
            return self._execute_pipeline(values)
        key = self._routing_key(values)
        call = partial(self._call, (statement, values), read_only)
        for attempt in itertools.count(1):
            try:
                return self._with_connection(key, call)
            except DRIVER_ERRORS as error:
                if not read_only and not had_no_effect(error):
                    raise self._errors.unknown(error) from self._errors.cause(error)
                if error_code(error) == "MOVED" and not self._config.is_cluster:
                    raise EngineUnavailable(
                        f"{self._config.url} is a cluster node: use redis+cluster://", permanent=True
                    ) from error
                if attempt >= _max_attempts(error):
                    raise self._errors.refused(error) from self._errors.cause(error)
            back_off(attempt)

    def acquire(self, key: str | bytes | None = None) -> tuple[Node, Connection]:
        """Borrow a connection to the server that holds a key. Raises `EngineUnavailable` on failure."""
        router, topology = self._router.get(), self._config.endpoint.topology
        deadline = time.monotonic() + self._config.pool.connect_timeout
        attempt = 1
        while True:
            try:
                node = router.node_for(key or self._default_key)
                connection = node.acquire()
                self._errors.has_logged_in = True
                return node, connection
            except DRIVER_ERRORS as error:
                router.refresh()
                # The sentinels may be electing a primary, or the cluster may have promoted a replica.
                may_fail_over = (topology == "sentinel" and time.monotonic() < deadline) or (
                    topology in ("sentinel", "cluster") and attempt == 1
                )
                if not may_fail_over or self._errors.is_login_failure(error):
                    raise self._errors.refused(error) from self._errors.cause(error)
            back_off(attempt)
            attempt += 1

    def connect(self) -> None:
        """Connect to the servers and check them. An unreachable cluster node is checked on first use instead."""
        node, connection = self.acquire()
        node.release(connection, disconnect=False)
        if self._config.is_cluster:
            for node in self._router.get().primaries():
                with suppress(*DRIVER_ERRORS):
                    connection = node.acquire()
                    try:
                        if self._config.migrate:
                            self._functions.load(partial(send, connection))
                    finally:
                        node.release(connection, disconnect=self._config.migrate)

    def reset(self) -> None:
        """Replace the connection pools."""
        self._router.get().reset()
        self._slots.pop()

    def close(self) -> None:
        """Wait for running operations, then close the connections."""
        super().close()
        self._router.get().close()

    def _command(self, statement: Statement, values: Sequence[Any]) -> Sequence[Any]:
        name = statement.text
        return (name, *values) if name.isupper() else self._functions.command(name, values)

    def _routing_key(self, values: Sequence[Any]) -> str | bytes:
        # All of Rota's keys have a hash tag.
        return values[0] if values and "{" in str(values[0]) else self._default_key

    def _with_connection(self, key: str | bytes, call: Callable[[Node, Connection], T]) -> T:
        slots = self._slots.get()
        if not slots.acquire(timeout=(timeout := min(self._busy_timeout, reply_timeout.get()))):
            if timeout < self._busy_timeout:
                self.reset()  # Every connection may be waiting for a reply that will never come.
            raise self._errors.pool_exhausted(timeout)
        try:
            node, connection = self.acquire(key)
            if self._activity.get().is_idle:
                node.shrink()
            try:
                reply = call(node, connection)
            except BaseException as error:
                self._release_after_error(node, connection, error)
                raise
            node.release(connection, disconnect=self._is_closed)
            return reply
        finally:
            slots.release()

    def _release_after_error(self, node: Node, connection: Connection, error: BaseException) -> None:
        # Unless the server has replied, the next command could read this one's reply as its own.
        is_reusable = isinstance(error, ResponseError) and error_code(error) not in RECONNECT
        node.release(connection, disconnect=not is_reusable)
        if not is_reusable and isinstance(error, DRIVER_ERRORS):
            # The other connections have probably failed in the same way.
            node.close_idle()
            self._router.get().refresh()

    def _call(self, request: Request, read_only: bool, node: Node, connection: Connection) -> Any:
        try:
            reply = send(connection, *self._command(*request))
        except ResponseError as error:
            if not is_missing_function(error):
                raise
            self._functions.load(partial(send, connection))
            reply = send(connection, *self._command(*request))
        if self._config.replicas and not read_only:
            self._replicate(request[0].text, node, connection)
        return reply

    def _replicate(self, function: str, node: Node, connection: Connection) -> None:
        if function in LEASE_FUNCTIONS:
            # While a replica is down, waiting in every call would slow the workers to a crawl.
            if time.monotonic() >= node.replicas_missing_until:
                try:
                    self._wait_for_replicas(connection, LEASE_REPLICATION_TIMEOUT)
                except OutcomeUnknown:
                    node.replicas_missing_until = time.monotonic() + REPLICATION_TIMEOUT
        elif function not in UNCONFIRMED_FUNCTIONS:
            self._wait_for_replicas(connection, REPLICATION_TIMEOUT)

    def _wait_for_replicas(self, connection: Connection, timeout: float) -> None:
        replicas, timeout = self._config.replicas, min(timeout, self._config.pool.socket_timeout / 2)
        try:
            reached = send(connection, "WAIT", replicas, max(1, round(timeout * 1000)))
        except DRIVER_ERRORS as error:
            # The write has happened, so even a refusal must not cause a retry.
            connection.disconnect()
            raise self._errors.unknown(error) from self._errors.cause(error)
        if reached < replicas:
            raise self._errors.unknown(TimeoutError(f"the write reached {reached} of {replicas} replicas"))

    def _execute_pipeline(self, requests: Sequence[Request]) -> list[Any]:
        keys = [self._routing_key(values) for _, values in requests]
        replies: dict[int, Any] = {}
        try:
            indexes_by_node = defaultdict(list)
            for index, key in enumerate(keys):
                indexes_by_node[self._router.get().node_for(key)].append(index)
            for indexes in indexes_by_node.values():
                call = partial(_send_all, [self._command(*requests[index]) for index in indexes])
                replies.update(zip(indexes, self._with_connection(keys[indexes[0]], call), strict=True))
        except DRIVER_ERRORS:
            # Single commands handle redirects, retries and missing functions.
            return [self.execute(*request, read_only=True) for request in requests]
        return [replies[index] for index in range(len(requests))]


def _send_all(commands: list[Sequence[Any]], node: Node, connection: Connection) -> list[Any]:
    connection.send_packed_command(connection.pack_commands(map(stringify, commands)), check_health=False)
    try:
        return [connection.read_response() for _ in commands]
    except ResponseError:
        connection.disconnect()  # Discards the remaining replies.
        raise


def _max_attempts(error: Exception) -> int:
    code = error_code(error)
    if code in SLOT_MIGRATING:
        return MAX_ATTEMPTS_WHILE_MIGRATING
    if code in TRANSIENT | RECONNECT:
        return MAX_ATTEMPTS
    # A read is repeated once after a lost connection.
    return 1 if isinstance(error, ResponseError) else 2
