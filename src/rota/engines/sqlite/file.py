"""The database file: creating it, and opening and closing connections safely.

Only SQLite and `read_lock` may open the file, because closing any descriptor drops the process's POSIX locks on it.
This and the other hazards handled here are described at https://sqlite.org/howtocorrupt.html.
"""

import logging
import os
import re
import sqlite3
import unicodedata
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Literal
from urllib.parse import quote

from rota.engines.base.mutex import Mutex
from rota.engines.sqlite import migrations, read_lock
from rota.engines.sqlite.errors import TRANSIENT_ERRNOS, is_busy
from rota.errors import EngineBusy, EngineUnavailable, SchemaMismatch
from rota.utils import forks
from rota.utils.clock import monotonic
from rota.utils.commands import Command, StoreSelector

logger = logging.getLogger("rota")

Durability = Literal["full", "normal"]
type FileId = tuple[int, int]  # Device and inode.

MIN_SQLITE_VERSION = (3, 35, 0)  # For RETURNING.
# Seconds between checks for a replaced file. Next to an fsync, the check is cheap enough to run every time.
CHECK_INTERVALS = {"full": 0.0, "normal": 0.25}

# Keeps other threads from connecting while the descriptor that creates a file is open.
_creation_mutex = forks.ProcessLocal(Mutex)
# Why this process cannot use a file any more. New connections would share lock state with an abandoned one.
_unusable_files: dict[FileId | None, str] = {}


class DatabaseFile:
    """One database file and its connection settings."""

    def __init__(self, path: str, durability: Durability, busy_timeout: float, *, create: bool, migrate: bool) -> None:
        """Check the file. Without `create` or `migrate`, an older one is left as it is until the first write."""
        if sqlite3.sqlite_version_info < MIN_SQLITE_VERSION:
            required = ".".join(map(str, MIN_SQLITE_VERSION))
            raise EngineUnavailable(
                f"SQLite {sqlite3.sqlite_version} is too old: Rota needs {required} or newer", permanent=True
            )
        self.path = os.path.realpath(path)
        self.durability = durability
        self.busy_timeout = busy_timeout
        self.has_statistics = False
        """Whether the last writer to connect had to leave planner statistics on Rota's tables."""
        self.schema_version = 0
        """As the writer found or left it when it last connected."""
        self.is_outdated = False
        """Whether the schema still has to be migrated."""
        self.migrates_on_open = create or migrate
        self.applied_migrations: list[str] = []
        self._create = create
        _creation_mutex.get().run(busy_timeout, self._ensure_exists)
        self.id = file_id(self.path)
        self._wal_path = f"{self.path}-wal"
        self._wal_ids: dict[sqlite3.Connection, FileId | None] = {}
        self._read_locks: dict[sqlite3.Connection, int | None] = {}
        self._modified_at = 0
        self._next_check_at = 0.0

    def _ensure_exists(self) -> None:
        path, directory = self.path, os.path.dirname(self.path)
        if os.path.isdir(path):
            raise EngineUnavailable(f"{path} is a directory: use the path of a file", permanent=True)
        if _is_mount_point(path):
            raise EngineUnavailable(
                f"{path} is mounted by itself, so each container would get its own write-ahead log beside it, and "
                "lose commits: move the file into a directory, and mount that directory instead",
                permanent=True,
            )
        if os.path.exists(path):
            return
        if not self._create:
            message = f"{path} does not exist: the first enqueue or worker creates it"
            raise EngineUnavailable(message, missing=True) from FileNotFoundError(path)
        if leftover := _find_leftover(name := os.path.basename(path)):
            raise EngineUnavailable(
                f"the file name {name!a} has {leftover}, so it was not created: remove that from the URL, or from its "
                "line in an env file. If the name is right, create an empty file with it first",
                permanent=True,
            )
        if not os.path.isdir(directory):
            raise EngineUnavailable(
                f"the directory {directory} does not exist: create it, or use a path other than {path}", permanent=True
            )
        try:
            # SQLite would make the file world-readable.
            os.close(os.open(path, os.O_CREAT | os.O_EXCL | os.O_RDWR, 0o600))
        except FileExistsError:
            pass  # Another process created it first.
        except OSError as error:
            message = f"{path} cannot be created: {error.strerror}"
            raise EngineUnavailable(message, permanent=error.errno not in TRANSIENT_ERRNOS) from error

    def connect(self, now: Callable[[], int], *, read_only: bool, migrate: bool) -> sqlite3.Connection:
        """Open a connection, without waiting for other writers. An outdated file is changed only with `migrate`."""
        if self.id in _unusable_files:
            raise EngineUnavailable(f"this process cannot use {self.path}: {_unusable_files[self.id]}", permanent=True)
        connection = _creation_mutex.get().run(self.busy_timeout, self.open, "rw")
        try:
            version = self._configure(connection)
            if not migrate and migrations.is_outdated(version):
                migrations.attach_missing_tables(connection, version)
            if read_only:
                connection.execute("PRAGMA query_only = ON")
            else:
                self._prepare_writer(connection, version, now, migrate)
            self._wal_ids[connection] = wal_id = file_id(self._wal_path)
            if wal_id is not None:  # In other journal modes, a read lock would block every writer.
                self._read_locks[connection] = read_lock.acquire(self.path, self.id)
        except BaseException:
            self._wal_ids.pop(connection, None)
            connection.close()
            raise
        return connection

    def open(self, mode: Literal["ro", "rw"]) -> sqlite3.Connection:
        """Open a bare connection, without Rota's settings."""
        # SQLite's own busy handler ignores signals and blocks all greenlets, so `Connection` does the waiting.
        return sqlite3.connect(
            f"file:{quote(os.fsencode(self.path))}?mode={mode}",
            uri=True,
            timeout=0,
            isolation_level=None,
            check_same_thread=False,
            cached_statements=256,
        )

    def _configure(self, connection: sqlite3.Connection) -> int:
        """Apply Rota's settings to a connection, and return the file's schema version."""
        version = migrations.schema_version(connection, self.path)
        if version == 0 and not self._create:
            raise EngineUnavailable(
                f"{self.path} has no Rota tables: the first enqueue or worker creates them", missing=True
            )
        connection.execute(f"PRAGMA synchronous = {self.durability}")
        # On macOS, a plain fsync does not flush the drive's cache. Other systems ignore these two.
        connection.execute(f"PRAGMA fullfsync = {int(self.durability == 'full')}")
        connection.execute("PRAGMA checkpoint_fullfsync = ON")
        connection.execute("PRAGMA wal_autocheckpoint = 0")  # See `wal`.
        # Deleting a large payload reads all of its pages, which soon fill a cache of any size. So ours is small. Only
        # a transaction's changed pages may exceed it, since spilling those can write them twice. Both are in KiB.
        connection.execute("PRAGMA cache_size = -4000")
        connection.execute("PRAGMA cache_spill = -16000")
        connection.execute("PRAGMA temp_store = MEMORY")
        connection.execute("PRAGMA secure_delete = OFF")
        connection.execute("PRAGMA foreign_keys = ON")  # For the application's statements on `tx.connection`.
        return version

    def _prepare_writer(
        self, connection: sqlite3.Connection, version: int, now: Callable[[], int], migrate: bool
    ) -> None:
        self.schema_version = version
        self.is_outdated = migrations.is_outdated(version)
        if self.is_outdated and not migrate:
            if version < migrations.READABLE_FROM and not self.migrates_on_open:
                selector = StoreSelector.for_url(f"sqlite:///{quote(self.path)}", store_id="")
                command = selector.inline(Command("migrate"))
                raise SchemaMismatch(
                    f"{self.path} has schema version {version}, which is too old to read: run {command}"
                )
            return
        if self.is_outdated:
            # The migration checks too, but only once it has the write lock, which the caller's transaction may hold.
            migrations.check_workers(connection, self.path, now())
        try:
            self._enable_wal(connection)
            self.applied_migrations += migrations.migrate(connection, self.path, now)
        except sqlite3.Error as error:
            if version == 0 and is_busy(error):
                raise EngineBusy(
                    f"cannot create Rota's tables in {self.path} while another connection is writing to it: if that "
                    "is your own transaction, open the store before it begins"
                ) from error
            raise
        self.schema_version = migrations.schema_version(connection, self.path)
        self.is_outdated = False
        self.has_statistics = not migrations.delete_statistics(connection)

    def _enable_wal(self, connection: sqlite3.Connection) -> None:
        if connection.execute("PRAGMA journal_mode").fetchone()[0] == "wal":
            return
        if connection.execute("PRAGMA journal_mode = WAL").fetchone()[0] != "wal":
            raise EngineUnavailable(f"{self.path} does not support WAL mode: use a local file system", permanent=True)
        if migrations.has_other_tables(connection):
            logger.warning(
                "Rota has switched %s to WAL mode. Recent commits are now in a -wal file beside it, so back it up with "
                'VACUUM INTO instead of copying it. See "Sharing the file" in the SQLite guide.',
                self.path,
            )

    def check(self) -> None:
        """Raise `EngineUnavailable` if the file or its WAL was deleted or replaced, since writes would be lost."""
        now = monotonic()
        if now < self._next_check_at:
            return
        wal_ids = set(self._wal_ids.values()) - {None}
        try:
            status = os.stat(self.path)
            if _identify(status) == self.id and (not wal_ids or wal_ids == {_identify(os.stat(self._wal_path))}):
                self._modified_at = status.st_mtime_ns
                self._next_check_at = now + CHECK_INTERVALS[self.durability]
                return
        except FileNotFoundError, NotADirectoryError:
            pass
        except OSError as error:
            if error.errno is None:  # A signal handler raised it, such as a `TimeoutError`.
                raise
            raise EngineUnavailable(f"cannot access {self.path}: {error.strerror}, so nothing was changed") from error
        raise EngineUnavailable(
            f"{self.path} or its WAL was deleted or replaced while the store was open, so nothing was changed: "
            "restart the process, or close and reopen the store",
            permanent=True,
        )

    def disconnect(self, connection: sqlite3.Connection) -> None:
        """Close a connection. The last one to close checkpoints the WAL and deletes it."""
        wal_id = self._wal_ids.pop(connection, None)
        can_checkpoint = False
        try:
            if (descriptor := self._read_locks.pop(connection, None)) is not None:
                read_lock.release(descriptor, self.id)
            can_checkpoint = self._can_checkpoint(wal_id)
        finally:
            if can_checkpoint:
                connection.close()
            else:
                _close_without_checkpoint(connection)
        read_lock.close_unused()

    def _can_checkpoint(self, wal_id: FileId | None) -> bool:
        if file_id(self.path) != self.id:
            return True  # SQLite detects a moved file and leaves its successor alone.
        if self.is_outdated and wal_size(self.path):
            return False  # The commits are an older release's, whose file stays as it is until we write to it.
        current_wal_id = file_id(self._wal_path)
        if current_wal_id is not None:
            return current_wal_id == wal_id
        # A checkpoint rescues the commits of a deleted WAL, but would corrupt a backup copied over the file.
        return os.stat(self.path).st_mtime_ns == self._modified_at

    def disconnect_inherited(self, connection: sqlite3.Connection, *, was_in_use: bool) -> None:
        """Dispose of the parent's connection in a forked child.

        SQLite tracks locks per process. While an inherited connection is open, new ones would rely on locks that only
        the parent holds.
        """
        self._wal_ids.pop(connection, None)
        self._read_locks.pop(connection, None)  # Releasing it would release the parent's.
        if not was_in_use:
            _close_without_checkpoint(connection)
            return
        # Closing this connection would roll back the parent process's transaction in SQLite's shared memory. An extra
        # reference keeps Python from ever closing the connection, even at interpreter shutdown.
        import ctypes

        ctypes.pythonapi.Py_IncRef(ctypes.py_object(connection))
        _unusable_files[self.id] = (
            "it was forked during a transaction: fork outside transactions, or open the store after the fork"
        )


def _close_without_checkpoint(connection: sqlite3.Connection) -> None:
    """Close a connection, but neither checkpoint nor delete the WAL, even if it is the last one."""
    with closing(connection), suppress(sqlite3.Error):
        connection.setconfig(sqlite3.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE)


def file_id(path: str) -> FileId | None:
    """Identify the file currently at `path`, if there is one."""
    try:
        return _identify(os.stat(path))
    except OSError as error:
        if error.errno is None:  # A signal handler raised it.
            raise
        return None


def wal_size(path: str) -> int:
    """Return the size of a database's WAL in bytes, or 0 if it has none."""
    try:
        return os.path.getsize(f"{path}-wal")
    except OSError:
        return 0


def _find_leftover(name: str) -> str | None:
    """Describe what some readers of env files keep and a shell drops, which would give one store two files."""
    if any(unicodedata.category(character) in ("Cc", "Cf") for character in name):
        return "an invisible character"
    if re.search(r"\s#", name):
        return "a comment"
    if any(mark in (name[0], name[-1]) and name.count(mark) % 2 for mark in "'\""):
        return "an unmatched quote"
    return None


def _is_mount_point(path: str) -> bool:
    """Unlike `os.path.ismount`, this recognizes a bind mount within one file system. It needs Linux's `/proc`."""
    escaped = re.sub(rb"[ \t\n\\]", lambda match: b"\\%03o" % ord(match[0]), os.fsencode(path))
    with suppress(OSError), open("/proc/self/mountinfo", "rb") as mounts:
        return any(line.split(b" ")[4] == escaped for line in mounts)
    return False


def _identify(status: os.stat_result) -> FileId:
    return status.st_dev, status.st_ino
