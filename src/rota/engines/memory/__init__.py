"""The in-memory engine, and the reference implementation of `rota.engines.protocol`.

Every operation is a plain function that runs under the store's single lock. Nothing runs in the background: delays and
lease deadlines are timers, which fire when an operation next touches their queue.

Suggested reading order:

1. `models` and `state`: the data, and the indexes that determine claim order.
2. `enqueue`, `claim` and `settle`: the life of a job.
3. `writes` and `transaction`: how changes are staged, so that errors and rollbacks have nothing to undo.
4. `engine`, `queue` and `connection`: the protocol classes and the lock.

Each remaining module implements one feature.
"""

from rota.engines.memory.engine import open_memory

__all__ = ["open_memory"]
