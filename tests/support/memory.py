"""A cap on the memory that a block of a test may use."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager

MIB = 1024 * 1024


@contextmanager
def at_most(size: int) -> Iterator[None]:
    """Fail if the Python objects that the block creates ever take `size` bytes.

    Other threads count too, as do the interpreter's own tables when they grow, so leave a few megabytes to spare.
    """
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] < size
    finally:
        tracemalloc.stop()
