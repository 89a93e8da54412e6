"""What an engine does for limits that queues share."""

from __future__ import annotations

from typing import Protocol

from rota.core.models import LimitRow


class LimitsEngine(Protocol):
    r"""The limits of one store. Those of a single queue are options of its line.

    ## R. Limits and rates

    `store.limit("openai", max_running=25, rate="500/m")` defines a limit that several queues share
    (`limits=["openai"]`). The queue's own `max_running` and `rate` work in the same way. A job can start only if all
    limits of its queue allow it. A queue that names a limit that does not exist raises `ValueError` when its options
    are stored.

    - **R1** `max_running=N`: at most N jobs run at the same time, over all workers. A valid claim counts, so a crash
      frees the capacity at the deadline. After N is lowered, no job starts until fewer than the new N are running.
      `store.limit` takes no `tx=`.
    - **R2** `rate="60/m"` (or `rota.Rate(60, per=60, burst=1)`, at most 10,000 a second) limits how many jobs are
      claimed, by `claimed_at`. Every claim counts, also that of a job that was released or retried, or whose last claim
      lapsed. At most `burst` jobs start at once, and at most 60 + `burst` in any 60 seconds; there are no fixed
      windows. Two starts may be closer than the interval by up to half of it (at most 0.1 s), so that late starts lose
      no capacity. `rate_per_group` does the same for each group; transports refuse it (`ValueError`).
    - **R3** A group that a limit holds back delays no other group and costs nothing while it waits. A limit of the
      queue holds back the whole queue. The next instant that a rate allows is known exactly: `explain`, `stats` and
      sleeping workers use it. For `max_running` it is not known: a running job may end at any time, and its worker may
      renew the claim. The worker whose job ended claims again at once; other workers notice free capacity within a
      second (X7). Queues that share a limit do not take turns, and a busy one can use nearly all of it. To keep room
      for the others, give it a lower `max_running` of its own.
    - **R4** `retry(delay=20, pause="group" | "queue")` also pauses the group or the queue for that time: for an API
      that answers 429. `release` takes `pause` too, and uses no attempt. A suspension that ends later, or has no end,
      stays as it is. For a job without a group, `pause="group"` only delays the job.
    - **R5** Queues without limits pay nothing for this section.
    """

    def define_limit(self, name: str, max_running: int | None, rate: str | None) -> None:
        """Define a limit, or change it while jobs run under it. ``None`` allows any number. Contract: R1, R2."""

    def limits(self) -> list[LimitRow]:
        """Return the limits that queues can share, by name. Contract: R3."""
