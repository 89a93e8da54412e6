"""The in-memory engine, and the reference implementation of `rota.engines.protocol`. It states the job queue's rules:

- A job is *pending* from its enqueue, and *ready* once its delay is over (`enqueue.create_job`).
- A claim takes the ready jobs by priority, then ready time, then ID (`state.QueueState.sort_key`), and gives each a
  *lease* with a deadline and a fencing token (`claim.claim`).
- Only a valid lease can end an attempt, with an ack, retry, release or failure (`settle.settle`). A heartbeat moves
  its deadline (`settle.heartbeat`).
- Once the deadline has passed, the job can be claimed again (`state.QueueState.reindex`). Every claim uses an attempt,
  and only a release refunds it.
- A retry waits for a backoff that doubles with each attempt, with jitter (`rules.backoff`).
- A job that fails or runs out of attempts becomes a *dead letter* (`settle.dead_letter`), and so does one that has
  expired (`admin.sweep`). A dead letter can be redriven (`admin.redrive`), and any live job cancelled (`admin.cancel`).

Every operation is a plain function that runs under the store's single lock. Nothing runs in the background: delays and
lease deadlines are timers, which fire when an operation next touches their queue.

Suggested reading order:

1. `models` and `state`: the data, and the indexes that determine claim order.
2. `enqueue`, `claim` and `settle`: the life of a job.
3. `writes`, `transaction` and `preview`: how changes are staged, so that errors and rollbacks have nothing to undo.
4. `engine`, `queue` and `connection`: the protocol classes and the lock.

Each remaining module implements one feature.
"""

from rota.engines.memory.engine import open_memory

__all__ = ["open_memory"]
