"""The stores of a fault run, deployed as the operations guides advise, and the faults that each can suffer."""

from __future__ import annotations

import shutil
import sqlite3
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import psutil
from redis.crc import key_slot

import rota
from faults.fleet import Fleet
from faults.workload import LEASE, QUEUES
from rota.engines.valkey.partitions import hash_tags
from support import postgres, valkey
from support.proxy import Proxy
from support.wait import until

# By default, a call waits for its reply for as long as a lease lasts.
TIMEOUTS = f"socket_timeout={LEASE}&connect_timeout=2"


class Outage(NamedTuple):
    """A fault of the store, which lasts for a `with` block."""

    inject: Callable[[Fleet], AbstractContextManager[object]]
    leases: int = 1
    """How many leases it may cost one job."""
    spares: tuple[str, ...] = ()
    """The queues that must keep working meanwhile."""
    partitions: tuple[int, ...] | None = None
    """If given, only the jobs in these partitions of the partitioned queue may lose a lease."""
    has_two_primaries: bool = False
    """Whether workers can act on writes that are then discarded. This runs only on request, to check for lost work."""


class Deployment(NamedTuple):
    url: str
    outages: dict[str, Outage]
    shares_locks: bool = False
    """Whether a frozen worker can hold a lock that all the others need."""
    environment: dict[str, str] | None = None
    """Variables for the workers."""
    sql_url: str | None = None
    """Where producers can call `rota.enqueue` in SQL."""


class Disk:
    """A disk that can fill up, for the processes that have `environment`. See full_disk.c."""

    def __init__(self, stack: ExitStack) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="rota-disk-")))
        folder.chmod(0o755)  # PostgreSQL may run as another user.
        library, self._flag = folder / "full_disk.so", folder / "full"
        source = Path(__file__).with_name("full_disk.c")
        subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
        library.chmod(0o755)
        self.environment = {"LD_PRELOAD": str(library), "FULL_DISK": str(self._flag)}

    @contextmanager
    def full(self, path: Path) -> Iterator[None]:
        """Keep the files whose names start with a path from growing."""
        self._flag.symlink_to(path.resolve())
        try:
            yield
        finally:
            self._flag.unlink()


@contextmanager
def frozen(*processes: psutil.Process) -> Iterator[None]:
    """Suspend processes and their children."""
    suspended, remaining = [], list(processes)
    while remaining:
        with suppress(psutil.NoSuchProcess):
            (process := remaining.pop()).suspend()
            suspended.append(process)
            remaining += process.children()
    try:
        yield
    finally:
        for process in suspended:
            with suppress(psutil.NoSuchProcess):
                process.resume()


@contextmanager
def killed(server: postgres.Server | valkey.Server) -> Iterator[None]:
    server.crash()
    try:
        yield
    finally:
        server.start()


def server_outages(current: Callable[[], postgres.Server | valkey.Server]) -> dict[str, Outage]:
    return {
        "server kill": Outage(lambda _: killed(current())),
        # A claim that has timed out still runs when the server thaws, and leases jobs that no worker receives.
        "server freeze": Outage(lambda _: frozen(psutil.Process(current().process.pid)), leases=2),
    }


def network_outages(*proxies: Proxy) -> dict[str, Outage]:
    @contextmanager
    def dead_connections(fleet: Fleet) -> Iterator[None]:
        """Drop the traffic of the open connections permanently, as a firewall does when it forgets them."""
        for proxy in proxies:
            proxy.freeze()
        yield

    @contextmanager
    def partition(fleet: Fleet) -> Iterator[None]:
        for proxy in proxies:
            proxy.silent = True
        yield
        for proxy in proxies:
            # The proxy has discarded bytes, which TCP never would, so those connections must not continue.
            proxy.cut()
            proxy.silent = False

    @contextmanager
    def stall(fleet: Fleet) -> Iterator[None]:
        """Hold up all traffic for longer than a lease, and then deliver it."""
        for proxy in proxies:
            proxy.is_stalled = True
        time.sleep(LEASE)
        yield
        for proxy in proxies:
            proxy.is_stalled = False

    outages = {"silent connections": Outage(dead_connections), "network partition": Outage(partition)}
    return outages | {"stall": Outage(stall, leases=2)}


def sqlite_file(stack: ExitStack, folder: Path) -> Deployment:
    path, disk = folder / "store.db", Disk(stack)

    @contextmanager
    def long_transaction(fleet: Fleet) -> Iterator[None]:
        with closing(sqlite3.connect(path, timeout=60)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            yield

    @contextmanager
    def full_disk(fleet: Fleet) -> Iterator[None]:
        with disk.full(path):
            # Otherwise the workers could go on reusing the write-ahead log.
            with closing(sqlite3.connect(path, timeout=1)) as connection:
                connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
            yield

    outages = {"long transaction": Outage(long_transaction), "full disk": Outage(full_disk, leases=2)}
    return Deployment(f"sqlite:///{path}", outages, shares_locks=True, environment=disk.environment)


def postgres_pair(stack: ExitStack, folder: Path) -> Deployment:
    """A primary and a synchronous standby."""
    settings = ("synchronous_standby_names=*", "wal_keep_size=256MB", "wal_retrieve_retry_interval=200ms")
    disk = Disk(stack)
    servers = [postgres.Server(settings=settings, environment=disk.environment) for _ in range(2)]
    for server in servers:
        stack.callback(server.close)
    proxies = [stack.enter_context(closing(Proxy(server.dsn()))) for server in servers]

    def rebuild_standby() -> None:
        primary, standby = servers
        standby.stop()
        shutil.rmtree(standby.data)
        command = [
            primary.binaries / "pg_basebackup",
            "-d",
            primary.dsn(),
            "-D",
            standby.data,
            "-R",
            "-N",
            "-c",
            "fast",
        ]
        owner = standby.folder.stat()
        subprocess.run(command, check=True, cwd=standby.folder, user=owner.st_uid, group=owner.st_gid)
        standby.start()

    @contextmanager
    def failover(fleet: Fleet) -> Iterator[None]:
        servers[0].crash()
        yield
        servers.reverse()
        servers[0].execute("SELECT pg_promote()")
        rebuild_standby()

    def configure(change: str) -> None:
        servers[0].execute(f"ALTER SYSTEM {change}")
        servers[0].execute("SELECT pg_reload_conf()")

    @contextmanager
    def read_only(fleet: Fleet) -> Iterator[None]:
        """Refuse writes, as hosting providers do when the disk is nearly full."""
        configure("SET default_transaction_read_only = on")
        yield
        configure("RESET default_transaction_read_only")

    @contextmanager
    def full_disk(fleet: Fleet) -> Iterator[None]:
        with disk.full(servers[0].data):
            yield
        # A server that cannot write its log panics, and exits if its recovery needs space too.
        if servers[0].process is not None and servers[0].process.poll() is not None:
            servers[0].start()

    rebuild_standby()
    hosts = ",".join(f"127.0.0.1:{proxy.port}" for proxy in proxies)
    url = f"postgresql://postgres@{hosts}/postgres?{TIMEOUTS}"
    rota.open(url, migrate=True).close()
    outages = {"failover": Outage(failover), "read-only": Outage(read_only), "full disk": Outage(full_disk, leases=2)}
    # A plain driver has no timeouts, so it bypasses the proxies.
    direct = ",".join(f"127.0.0.1:{server.port}" for server in servers)
    sql_url = f"postgresql://postgres@{direct}/postgres?target_session_attrs=read-write&connect_timeout=2"
    return Deployment(url, server_outages(lambda: servers[0]) | network_outages(*proxies) | outages, sql_url=sql_url)


def valkey_server(stack: ExitStack, folder: Path) -> Deployment:
    server = stack.enter_context(closing(valkey.Server(durable=True)))
    proxy = stack.enter_context(closing(Proxy(server.url())))

    @contextmanager
    def out_of_memory(fleet: Fleet) -> Iterator[None]:
        server.execute("CONFIG", "SET", "maxmemory", 1)
        yield
        server.execute("CONFIG", "SET", "maxmemory", 0)

    outages = {"full store": Outage(out_of_memory, leases=0)}
    return Deployment(f"{proxy.url}&{TIMEOUTS}", server_outages(lambda: server) | network_outages(proxy) | outages)


def valkey_sentinel(stack: ExitStack, folder: Path) -> Deployment:
    """A primary and a replica that every write waits for."""
    servers = [stack.enter_context(closing(valkey.Server(durable=True))) for _ in range(2)]

    def replicate() -> None:
        primary, replica = servers
        replica.execute("REPLICAOF", "127.0.0.1", primary.port)
        until(lambda: b"master_link_status:up" in replica.execute("INFO", "replication"))

    replicate()
    sentinel = stack.enter_context(closing(valkey.Sentinel(servers[0])))

    def promote() -> None:
        until(lambda: sentinel.execute("SENTINEL", "FAILOVER", "mymaster") == b"OK")
        servers.reverse()
        until(lambda: sentinel.primary_port() == servers[0].port)

    @contextmanager
    def failover(fleet: Fleet) -> Iterator[None]:
        servers[0].crash()
        yield
        promote()
        servers[1].start()
        replicate()

    @contextmanager
    def stalled_primary(fleet: Fleet) -> Iterator[None]:
        """The old primary resumes after the failover, and accepts the writes that were waiting for it."""
        with frozen(psutil.Process(servers[0].process.pid)):
            yield
            promote()
        time.sleep(1)
        replicate()

    @contextmanager
    def missing_replica(fleet: Fleet) -> Iterator[None]:
        with killed(servers[1]):
            yield
        replicate()

    outages = {
        "failover": Outage(failover),
        "stalled primary": Outage(stalled_primary, has_two_primaries=True),
        "missing replica": Outage(missing_replica, 0, ("threads", "cron")),
    }
    return Deployment(f"{sentinel.url()}&replicas=1&{TIMEOUTS}", outages)


def valkey_cluster(stack: ExitStack, folder: Path) -> Deployment:
    """Three primaries. The one that fails holds only partitions, so every queue must keep working."""
    cluster = stack.enter_context(closing(valkey.Cluster(durable=True)))
    victim = next(server for server in cluster.servers if server is not cluster.owner(key_slot(b"store")))
    slots = [key_slot(tag.encode()) for tag in hash_tags("partitioned", QUEUES["partitioned"]["partitions"])]
    partitions = tuple(index for index, slot in enumerate(slots) if cluster.owner(slot) is victim)

    @contextmanager
    def outlasting_leases(fault: AbstractContextManager[object]) -> Iterator[None]:
        with fault:
            time.sleep(LEASE)
            yield

    faults: dict[str, Callable[[Fleet], AbstractContextManager[object]]] = {
        "shard kill": lambda _: outlasting_leases(killed(victim)),
        "shard freeze": lambda _: outlasting_leases(frozen(psutil.Process(victim.process.pid))),
    }
    outages = {name: Outage(inject, spares=tuple(QUEUES), partitions=partitions) for name, inject in faults.items()}
    return Deployment(f"{cluster.url(shard_timeout=1)}&{TIMEOUTS}", outages)


DEPLOYMENTS: dict[str, Callable[[ExitStack, Path], Deployment]] = {
    "sqlite": sqlite_file,
    "postgresql": postgres_pair,
    "valkey": valkey_server,
    "sentinel": valkey_sentinel,
    "cluster": valkey_cluster,
}
