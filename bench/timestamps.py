"""A shared array in which each job records its start time, so that measuring adds no I/O."""

import mmap
from pathlib import Path


def create_timestamps(path: Path, count: int) -> memoryview:
    path.write_bytes(bytes(8 * count))
    return open_timestamps(path)


def open_timestamps(path: Path | str) -> memoryview:
    with open(path, "r+b") as file:
        return memoryview(mmap.mmap(file.fileno(), 0)).cast("d")


def clear_timestamps(timestamps: memoryview) -> None:
    timestamps.cast("B")[:] = bytes(timestamps.nbytes)
