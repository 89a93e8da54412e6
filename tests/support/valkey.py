"""A real Valkey or Redis server for the tests.

In order of preference: the program at `ROTA_TEST_VALKEY`, a supported one on `PATH`, and conda-forge's Valkey.
`ROTA_TEST_VALKEY_OPTIONS` adds store options to the URLs, such as `functions=false`.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path
from typing import Any

import hiredis

from support import conda_forge
from support.machine import MissingServer, die_with_parent, ram_disk
from support.ports import reserve_port
from support.wait import WAIT_TIMEOUT, until

OLDEST_VERSION = 7
# These let a server accept a new store whose URL names no durability, without the cost of an fsync.
APPEND_ONLY = ("--appendonly", "yes", "--appendfsync", "no")
_SYNC_IMMEDIATELY = ("--repl-diskless-sync-delay", "0")


@cache
def find_program() -> Path:
    """Return the server executable, or skip the current test."""
    if given := os.environ.get("ROTA_TEST_VALKEY"):
        return Path(given)
    for name in ("valkey-server", "redis-server"):
        if (program := shutil.which(name)) and _major_version(program) >= OLDEST_VERSION:
            return Path(program)
    try:
        return conda_forge.find_binaries("valkey-server", 9) / "valkey-server"
    except ConnectionError as error:
        remedy = "Install one (Debian: apt install redis-server), or set ROTA_TEST_VALKEY to the program's path."
        raise MissingServer(f"Valkey or Redis {OLDEST_VERSION}+", error, remedy) from None


def _major_version(program: str) -> int:
    match = re.search(r"v=(\d+)", subprocess.check_output([program, "--version"], text=True))
    return int(match[1]) if match else 0


class Server:
    """A temporary server. `durable` enables fsync after every write, for crash tests."""

    _common: tuple[str, ...] = ("--save", "", "--databases", "1001", *_SYNC_IMMEDIATELY)

    def __init__(self, program: Path | None = None, *, durable: bool = False, settings: tuple[str, ...] = ()) -> None:
        self.program = program or find_program()
        self.folder = Path(tempfile.mkdtemp(prefix="rota-valkey-", dir=None if durable else ram_disk()))
        self.port = reserve_port()
        log = ("--appendonly", "yes", "--appendfsync", "always") if durable else ()
        self._settings = (*self._common, *log, *settings)
        self.start()

    def start(self, *options: str) -> None:
        """Start or restart the server with any extra command-line options, and wait until it replies."""
        self._launch(*options)
        until(self._is_up)

    def start_loading(self, prefix: str = "filler") -> None:
        """Restart the server, and keep it loading its data until `finish_loading`.

        This adds keys that start with `prefix`. The server pauses after reading each, for `WAIT_TIMEOUT` in all. It
        answers clients between two keys, because each is as large as the interval at which it does so.
        """
        count, size = 12_000, 1024
        fill = f"for n = 1, {count} do redis.call('SETRANGE', KEYS[1] .. n, {size}, 'x') end"
        assert self.execute("EVAL", fill, 1, prefix) is None
        self.execute("CONFIG", "SET", "rdbcompression", "no")
        if self._reports("aof_enabled:1"):
            self.execute("BGREWRITEAOF")
            until(lambda: self._reports("aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"))
        else:
            self.execute("SAVE")
        self.crash()
        pause = round(WAIT_TIMEOUT * 1_000_000 / count)
        self._launch("--key-load-delay", str(pause), "--loading-process-events-interval-bytes", str(size))
        until(lambda: self._reports("loading:1"))

    def finish_loading(self) -> None:
        """Let the server load the rest of its data, and wait until it has."""
        assert self._reports("loading:1")
        assert self.execute("CONFIG", "SET", "key-load-delay", 0) == b"OK"
        until(self._is_up)

    def _reports(self, *lines: str) -> bool:
        """Return whether the server is reachable, and INFO has these lines."""
        try:
            return set(lines) <= set(self.execute("INFO", "persistence").decode().splitlines())
        except OSError:
            return False

    def _launch(self, *options: str) -> None:
        address = "--port", str(self.port), "--bind", "127.0.0.1", "--dir", self.folder
        with open(self.folder / "log", "ab") as log:
            self.process = subprocess.Popen(
                [self.program, *self._config_file(), *address, *self._settings, *options],
                stdout=log,
                stderr=log,
                preexec_fn=partial(die_with_parent, signal.SIGKILL),
            )

    def _config_file(self) -> list[Path]:
        """Return the configuration file as arguments, if the server needs one."""
        return []

    def _is_up(self) -> bool:
        assert self.process.poll() is None, (self.folder / "log").read_text()
        try:
            return bool(self.execute("PING") == b"PONG")
        except OSError:
            return False

    def crash(self) -> None:
        """Kill the server with SIGKILL."""
        self.process.kill()
        self.process.wait()

    def close(self) -> None:
        """Stop the server and remove its data."""
        self.crash()
        shutil.rmtree(self.folder, ignore_errors=True)

    def start_replica(self) -> Server:
        """Start a replica and wait for its initial sync."""
        replica = Server(settings=("--replicaof", "127.0.0.1", str(self.port)))
        until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))
        return replica

    def url(self, database: int = 0) -> str:
        """Return the URL of a database. It accepts a server without an append-only file."""
        options = os.environ.get("ROTA_TEST_VALKEY_OPTIONS")
        return f"valkey://127.0.0.1:{self.port}/{database}?durability=snapshot" + (f"&{options}" if options else "")

    def execute(self, *command: str | int | bytes, database: int = 0) -> Any:
        """Run a command and return its raw reply. An error reply is returned, not raised."""
        reader = hiredis.Reader()
        with socket.create_connection(("127.0.0.1", self.port), WAIT_TIMEOUT) as connection:
            connection.sendall(hiredis.pack_command(("SELECT", database)) + hiredis.pack_command(command))
            replies: list[Any] = []
            while len(replies) < 2:
                if not (data := connection.recv(65536)):
                    raise ConnectionError("the server closed the connection")
                reader.feed(data)
                while (reply := reader.gets()) is not False:
                    replies.append(reply)
        return replies[1]

    def count_calls(self, act: Callable[[], object]) -> int:
        """Return how many functions the server runs during `act`."""
        self.execute("CONFIG", "RESETSTAT")
        act()
        return self.calls()

    def calls(self) -> int:
        """Return how many functions were called since `CONFIG RESETSTAT`."""
        match = re.search(rb"cmdstat_(?:fcall|evalsha):calls=(\d+)", self.execute("INFO", "commandstats"))
        return int(match[1]) if match else 0


class ClusterServer(Server):
    """One server of a cluster."""

    _common = ("--save", "", "--cluster-enabled", "yes", "--cluster-node-timeout", "60000", *_SYNC_IMMEDIATELY)

    def __init__(self, *, durable: bool = False, settings: tuple[str, ...] = ()) -> None:
        self.bus = reserve_port()
        super().__init__(durable=durable, settings=("--cluster-port", str(self.bus), *settings))
        self.name: str = self.execute("CLUSTER", "MYID").decode()


class Cluster:
    """Primaries with equal shares of the slots."""

    def __init__(self, primaries: int = 3, *, durable: bool = False) -> None:
        settings = ("--cluster-require-full-coverage", "no")
        self.servers = [ClusterServer(durable=durable, settings=settings) for _ in range(primaries)]
        for number, server in enumerate(self.servers):
            server.execute("CLUSTER", "SET-CONFIG-EPOCH", number + 1)
            first, last = number * 16384 // primaries, (number + 1) * 16384 // primaries - 1
            server.execute("CLUSTER", "ADDSLOTSRANGE", first, last)
            for other in self.servers[:number]:
                server.execute("CLUSTER", "MEET", "127.0.0.1", other.port, other.bus)
        until(lambda: all(self._is_ready(server) for server in self.servers))

    def _is_ready(self, server: Server) -> bool:
        info = server.execute("CLUSTER", "INFO")
        return b"cluster_state:ok" in info and b"cluster_slots_ok:16384" in info

    def url(self, shard_timeout: float = 30) -> str:
        """Return the URL of the store. On a busy machine, a healthy server can miss the default `shard_timeout`."""
        nodes = ",".join(f"127.0.0.1:{server.port}" for server in self.servers)
        return f"valkey+cluster://{nodes}?{self.servers[0].url().partition('?')[2]}&shard_timeout={shard_timeout}"

    def owner(self, slot: int, according_to: Server | None = None) -> ClusterServer:
        """Return the node that owns a slot."""
        for first, last, (_, port, *_), *_ in (according_to or self.servers[0]).execute("CLUSTER", "SLOTS"):
            if first <= slot <= last:
                return next(server for server in self.servers if server.port == port)
        raise LookupError(slot)

    def move(self, slot: int, first: bytes = b"", meanwhile: Callable[[], object] = bool) -> None:
        """Move a slot to another server, key by key. `meanwhile` is called when the first key has moved."""
        source = self.owner(slot)
        target = self.servers[self.servers.index(source) - 1]
        assert target.execute("CLUSTER", "SETSLOT", slot, "IMPORTING", source.name) == b"OK"
        assert source.execute("CLUSTER", "SETSLOT", slot, "MIGRATING", target.name) == b"OK"
        while keys := source.execute("CLUSTER", "GETKEYSINSLOT", slot, 1000):
            key = first if first in keys else keys[0]
            reply = source.execute("MIGRATE", "127.0.0.1", target.port, key, 0, 60000)
            assert reply in (b"OK", b"NOKEY"), reply
            meanwhile()
            meanwhile = bool
        for server in (target, source, *self.servers):
            assert server.execute("CLUSTER", "SETSLOT", slot, "NODE", target.name) == b"OK"

    def move_at_once(self, slot: int) -> None:
        """Move a slot to another server as a whole, which only Valkey 9 does."""
        source = self.owner(slot)
        target = self.servers[self.servers.index(source) - 1]
        reply = source.execute("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", slot, slot, "NODE", target.name)
        if "unknown subcommand" in str(reply):
            self.move(slot)
            return
        assert reply == b"OK", reply
        until(lambda: all(self.owner(slot, server) is target for server in self.servers))

    def add_replica(self, primary: ClusterServer) -> ClusterServer:
        """Start a replica and wait for its initial sync."""
        replica = ClusterServer()
        # Gossip is too slow: nodes that have not heard of the replica would ignore its promotion.
        for server in self.servers:
            replica.execute("CLUSTER", "MEET", "127.0.0.1", server.port, server.bus)
        until(lambda: all(replica.name.encode() in server.execute("CLUSTER", "NODES") for server in self.servers))
        until(lambda: replica.execute("CLUSTER", "REPLICATE", primary.name) == b"OK")
        until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))
        self.servers.append(replica)
        return replica

    def clear(self) -> None:
        """Delete everything."""
        for server in self.servers:
            server.execute("FLUSHALL")

    def close(self) -> None:
        """Stop all servers."""
        for server in self.servers:
            server.close()


class Sentinel(Server):
    """A single sentinel that monitors a primary and its replicas."""

    _common = ()

    def __init__(self, primary: Server, replicas: int = 1) -> None:
        self._primary = primary
        super().__init__(settings=("--sentinel",))
        until(lambda: [b"ok" in row for row in self.execute("SENTINEL", "REPLICAS", "mymaster")] == [True] * replicas)

    def primary_port(self) -> int:
        """Return the port of the server that the sentinel names as the primary."""
        return int(self.execute("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")[1])

    def _config_file(self) -> list[Path]:
        file = self.folder / "sentinel.conf"
        file.write_text(
            f"sentinel monitor mymaster 127.0.0.1 {self._primary.port} 1\n"
            # On a busy machine, a healthy server can be unresponsive for seconds.
            "sentinel down-after-milliseconds mymaster 60000\n"
            # An aborted failover is retried after twice this time, which is 6 minutes by default.
            "sentinel failover-timeout mymaster 10000\n"
        )
        return [file]

    def crash_primary(self) -> None:
        """Kill the primary, and shorten the failure detection time."""
        self._primary.crash()
        assert self.execute("SENTINEL", "SET", "mymaster", "down-after-milliseconds", 1000) == b"OK"

    def url(self, database: int = 0) -> str:
        """Return the URL of a database of the primary."""
        _, _, options = super().url().partition("?")
        return f"valkey+sentinel://127.0.0.1:{self.port}/mymaster/{database}?{options}"
