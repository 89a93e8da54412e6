"""A lock on the database file that survives when the application copies it. Linux only.

Each process that uses a WAL database holds a POSIX read lock on the file, and the last one to leave deletes the WAL.
But closing any descriptor of a file drops all of the process's POSIX locks on it, and `shutil.copy` does that. Another
process then deletes the WAL while this one still writes to it, and those commits are lost.

An open file description (OFD) lock belongs to its descriptor instead, so each of Rota's connections takes one on the
same bytes. Closing that descriptor has the same hazard, so it is kept for reuse until nobody has a lock on the file.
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

# Unlocked descriptors and their files. A thread takes one with `pop`, which is atomic. A forked child leaves inherited
# descriptors alone, because it shares their locks with its parent.
_spare = forks.ProcessLocal[dict[tuple[int, object], bool]](dict)


def acquire(path: str, file_id: object) -> int | None:
    """Lock a file and return the descriptor for `release`, or `None` if that is not possible."""
    if sys.platform != "linux":
        return None
    spare = _spare.get()
    descriptor = next((fd for fd, file in list(spare) if file == file_id and spare.pop((fd, file), False)), None)
    with suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY) if descriptor is None else descriptor
        _control(descriptor, fcntl.F_OFD_SETLK, fcntl.F_RDLCK)
    return descriptor


def release(descriptor: int, file_id: object) -> None:
    """Unlock a descriptor that `acquire` returned."""
    with suppress(OSError):
        _control(descriptor, fcntl.F_OFD_SETLK, fcntl.F_UNLCK)
    _spare.get()[descriptor, file_id] = True


def close_unused() -> None:
    """Close the spare descriptors of the files that nobody has locked.

    Another thread could lock a file between the test and the close. So while there are other threads, the descriptors
    of recently used files stay open.
    """
    spare = _spare.get()
    candidates = list(spare)[:-MAX_SPARE] if threading.active_count() > 1 else list(spare)
    for key in filter(lambda key: spare.pop(key, False), candidates):
        with suppress(OSError):
            if _control(key[0], fcntl.F_OFD_GETLK, fcntl.F_WRLCK) == fcntl.F_UNLCK:
                os.close(key[0])
                continue
        spare[key] = True


def _control(descriptor: int, command: int, lock_type: int) -> int:
    reply = fcntl.fcntl(descriptor, command, FLOCK.pack(lock_type, os.SEEK_SET, *SHARED_RANGE, 0))
    return int(FLOCK.unpack(reply)[0])
