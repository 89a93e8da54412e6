"""A lock on the database file that survives when the application copies it. Linux only.

Each process that uses a WAL database holds a POSIX read lock on the file, and the last one to leave deletes the WAL.
But closing any descriptor of a file drops all of the process's POSIX locks on it, and `shutil.copy` does that. Another
process then deletes the WAL while this one still writes to it, and those commits are lost.

An open file description (OFD) lock belongs to its descriptor instead, so each of Rota's connections takes one on the
same bytes. Closing that descriptor has the same hazard, so it is kept for reuse until the file has no locks.
"""

import os
import struct
import sys
import threading
from contextlib import suppress

from rota.utils import forks

if sys.platform == "linux":
    import fcntl

SHARED_RANGE = (0x40000002, 510)  # SHARED_FIRST and SHARED_SIZE in SQLite's os.h.
FLOCK = struct.Struct("hhqqi0q")  # Type, whence, start, length and PID.
MAX_SPARE = 32

# The unlocked descriptors and their files, oldest first. A forked child leaves inherited descriptors alone, because it
# shares their locks with its parent.
_spare = forks.ProcessLocal[list[tuple[int, object]]](list)


def acquire(path: str, file_id: object) -> int | None:
    """Lock a file and return the descriptor for `release`, or `None` if that is not possible."""
    if sys.platform != "linux":
        return None
    descriptor = None
    for candidate, its_file_id in _spare.get().copy():
        if its_file_id == file_id and _take_spare(candidate, file_id):
            descriptor = candidate
            break
    with suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY) if descriptor is None else descriptor
        _control(descriptor, fcntl.F_OFD_SETLK, fcntl.F_RDLCK)
    return descriptor


def release(descriptor: int, file_id: object) -> None:
    """Unlock a descriptor that `acquire` returned."""
    with suppress(OSError):
        _control(descriptor, fcntl.F_OFD_SETLK, fcntl.F_UNLCK)
    _spare.get().append((descriptor, file_id))


def close_unused() -> None:
    """Close the spare descriptors of the files that are not locked.

    Another thread could lock a file between the test and the close. So while there are other threads, the descriptors
    of recently used files stay open.
    """
    spare = _spare.get()
    for descriptor, file_id in spare[:-MAX_SPARE] if threading.active_count() > 1 else spare.copy():
        if not _take_spare(descriptor, file_id):
            continue
        with suppress(OSError):
            if _control(descriptor, fcntl.F_OFD_GETLK, fcntl.F_WRLCK) == fcntl.F_UNLCK:
                os.close(descriptor)
                continue
        spare.append((descriptor, file_id))


def _take_spare(descriptor: int, file_id: object) -> bool:
    """Reserve a spare descriptor for this thread. Return False if another thread has taken it."""
    try:
        _spare.get().remove((descriptor, file_id))  # This is atomic, so no lock is needed.
    except ValueError:
        return False
    return True


def _control(descriptor: int, command: int, lock_type: int) -> int:
    reply = fcntl.fcntl(descriptor, command, FLOCK.pack(lock_type, os.SEEK_SET, *SHARED_RANGE, 0))
    return int(FLOCK.unpack(reply)[0])
