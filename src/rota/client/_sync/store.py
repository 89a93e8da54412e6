"""``Store`` and ``Listener``."""
# Written by tools/make_sync.py from the module with the same name and "_async": edit that one.

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Literal, ParamSpec, TypeVar

from rota.client import arguments
from rota.client._sync.batch import Batch
from rota.client._sync.queue import Queue
from rota.client._sync.transaction import Transaction
from rota.client._sync.transport import Transport
from rota.client._sync.waiting import POLL
from rota.client.on_demand import OnDemand
from rota.client.session import Core, OutboxHandler, check_codec
from rota.client.store_base import StoreBase
from rota.client.transaction_base import refuse_bypass
from rota.core import rules, units, validation
from rota.core.clock import monotonic
from rota.core.codecs import Codec
from rota.core.models import BatchRow
from rota.core.notifier import ThreadWaiter, channel_address
from rota.core.rates import Rate
from rota.core.units import Duration
from rota.engines.protocol import Subscription

if TYPE_CHECKING:
    from rota.client import monitoring as watching
    from rota.client import records as snapshots
    from rota.client._sync.schedules import Schedules
    from rota.client.monitoring import AuditEntry, Backlog, MetricPoint, QueueOverview, SearchResult, WorkerRecord
    from rota.client.records import Limit
else:
    snapshots = OnDemand("rota.client.records")
    watching = OnDemand("rota.client.monitoring")

P = ParamSpec("P")
T = TypeVar("T")


class Store(StoreBase):
    """An opened engine. Close it, or use it in a ``with`` block."""

    def queue(
        self,
        name: str = "default",
        *,
        ordered: bool | None = None,
        max_running: int | None = None,
        max_running_per_group: int | None = None,
        rate: Rate | str | None = None,
        rate_per_group: Rate | str | None = None,
        limits: Sequence[str] | None = None,
        on_dead: Literal["continue", "pause"] | None = None,
        partitions: int | None = None,
        visibility: Duration = 300,
        max_attempts: int | None = 3,
        backoff: Duration = 5,
        keep_done: Duration = 0,
        keep_dead: Duration | None = None,
        unique_for: Duration | None = None,
        codec: Codec | None = None,
    ) -> Queue:
        """Return a handle of a queue, without reading or writing anything.

        The options up to ``partitions`` are those of the line. The first call that writes stores them, and other values
        raise ``ValueError`` from then on. The other options are defaults for the jobs that this handle enqueues.

        At most ``max_running`` jobs of the queue run at the same time, and ``max_running_per_group`` of each group.
        ``rate`` and ``rate_per_group`` limit how often jobs start: ``"60/m"``, or a ``Rate``. ``limits`` names limits
        that the queue shares with others, see ``limit``. ``partitions`` is for queues that one server of Valkey cannot
        carry. Contract: L9, L12, Q1, R1, R2.
        """
        line = arguments.queue_options(
            ordered=ordered,
            max_running=max_running,
            max_running_per_group=max_running_per_group,
            rate=rate,
            rate_per_group=rate_per_group,
            limits=limits,
            on_dead=on_dead,
            partitions=partitions,
        )
        rules.resolve_options(line)
        stamp = arguments.stamp(
            rules.DEFAULT_JOB_OPTIONS._replace(max_attempts=None),
            visibility=visibility,
            max_attempts=max_attempts,
            backoff=backoff,
            keep_done=keep_done,
            keep_dead=keep_dead,
        )
        return Queue(self._core, name, stamp, unique_for=unique_for, codec=check_codec(codec), queue_options=line)

    def transport(
        self,
        name: str = "default",
        *,
        max_attempts: int | None = None,
        on_dead: Literal["continue", "pause"] | None = None,
        keep_dead: Duration | None = None,
        codec: Codec | None = None,
    ) -> Transport:
        """Return a handle of an ordered queue with the calls of an event transport. Contract: T."""
        queue = Queue(
            self._core,
            name,
            arguments.stamp(rules.TRANSPORT_JOB_OPTIONS, max_attempts=max_attempts, keep_dead=keep_dead),
            codec=check_codec(codec),
            queue_options=arguments.queue_options(on_dead=on_dead) | {"transport": True},
            keeps_objects=not (codec or self._core.codec or self._core.engine.durable),
        )
        return Transport(queue)

    def outbox(self, name: str, deliver: Callable[[Any], object] | None = None, *, codec: Codec | None = None) -> Queue:
        """Return a queue for what other systems have to get after the commit, such as mails and webhooks.

        Enqueue it with ``tx=``, in the transaction that is its cause. Workers of this store call ``deliver`` with each
        payload; it may be a coroutine function. Without it, a worker in another program delivers. The jobs have 60
        seconds of visibility and 5 attempts. Contract: Q1, X5.
        """
        queue = Queue(self._core, name, rules.OUTBOX_JOB_OPTIONS, codec=check_codec(codec))
        if deliver is not None:
            if not callable(deliver):
                raise TypeError(f"deliver must be a function that takes a payload, got {deliver!r}")
            self._core.outboxes[name] = OutboxHandler(deliver, codec)
        return queue

    @property
    def schedules(self) -> Schedules:
        """What runs every morning, every hour or every 90 seconds. Contract: S."""
        # It is imported here, because most programs have no schedules.
        from rota.client._sync.schedules import Schedules

        return Schedules(self._core)

    def configure(self, queue: str, **queue_options: Any) -> None:
        """Change options of a queue's line, also while workers run. ``None`` means the default.

        ``ordered`` can change only while the queue has no jobs. Contract: L9.
        """
        changes = arguments.line_changes(queue_options)
        handle = Queue(self._core, queue, rules.DEFAULT_JOB_OPTIONS)
        scope = handle._scope(None)
        scope.queue.configure(changes)
        scope.wake(handle._address)

    def batch(self, id: int) -> Batch | None:
        """Return a batch that was enqueued earlier, or ``None``. Contract: B3."""
        row = self._read(self._core.engine.batches.get, arguments.job_id(id))
        return None if row is None else self._batch(row)

    def batches(self, name: str | None = None, *, limit: int = 100, before: int | None = None) -> list[Batch]:
        """Return the batches with a name, or all, newest first. ``before`` is the last id of the page before.

        Contract: B3.
        """
        page = arguments.count(limit, "limit"), None if before is None else arguments.job_id(before, "before")
        rows = self._read(self._core.engine.batches.find, validation.optional_name(name, "name"), *page)
        return [self._batch(row) for row in rows]

    def _batch(self, row: BatchRow) -> Batch:
        return Batch(Queue(self._core, row.queue, rules.DEFAULT_JOB_OPTIONS), row.id, row.name)

    def limit(self, name: str, *, max_running: int | None = None, rate: Rate | str | None = None) -> None:
        """Define a limit that queues share, which name it in ``limits=``, or change it while workers run.

        It allows ``max_running`` running jobs and starts jobs at this ``rate``, for all its queues together. What is
        not given is not limited. Contract: R1, R2.
        """
        given = arguments.queue_options(max_running=max_running, rate=rate)
        limit = validation.name(name, "limit"), given.get("max_running"), given.get("rate")
        self._write(self._core.engine.define_limit, *limit)
        self._core.notifier.wake_all()

    def limits(self) -> list[Limit]:
        """Return the limits that queues can share, by name, and how much of them is used. Contract: R3."""
        return [snapshots.limit(row) for row in self._read(self._core.engine.limits)]

    def queues(self) -> list[str]:
        """Return the names of the queues that have jobs, options or a suspension, in order."""
        return self._read(self._core.engine.queues)

    def workers(self) -> list[WorkerRecord]:
        """Return the workers of this store, by id: those that run, and those that were lost lately. Contract: W1."""
        now, rows = self._read(self._core.engine.monitoring.workers)
        return [watching.worker(row, now) for row in rows]

    def tallies(self, queue: str | None = None, *, minutes: int = 60, by_task: bool = False) -> list[MetricPoint]:
        """Return what became of the jobs of a queue, or of each queue, in each of the last minutes, oldest first.

        Minutes without jobs are left out. ``by_task`` counts each task by itself. Contract: W2.
        """
        wanted = validation.optional_name(queue, "queue"), watching.minutes(minutes)
        return [watching.tally(row) for row in self._read(self._core.engine.monitoring.tallies, *wanted, by_task)]

    def backlogs(self, queue: str | None = None, *, minutes: int = 60) -> list[Backlog]:
        """Return the ready jobs of a queue, or of each queue, in each of the last minutes, oldest first.

        Minutes in which no worker of the queue ran are left out. Contract: W3.
        """
        wanted = validation.optional_name(queue, "queue"), watching.minutes(minutes)
        return [watching.backlog(row) for row in self._read(self._core.engine.monitoring.backlogs, *wanted)]

    def overview(self) -> list[QueueOverview]:
        """Return how each queue is doing, by name. Contract: W5."""
        now, rows = self._read(self._core.engine.monitoring.overview)
        return [watching.overview(row, now) for row in rows]

    def search(self, text: str) -> list[SearchResult]:
        """Find jobs by their id or key, and groups by their name, in all queues. Contract: W6."""
        wanted = watching.search_terms(text)
        return [watching.SearchResult(*row) for row in self._read(self._core.engine.monitoring.search, *wanted)]

    def log_action(
        self, who: str, command: str, *, queue: str | None = None, outcome: str | None = None, ids: Iterable[int] = ()
    ) -> None:
        """Note what a person has done, as the command line that does the same, such as ``rota redrive mails 17``.

        ``ids`` are jobs that it changed; the first 1,000 are kept. Contract: W4.
        """
        action = watching.new_action(who, command, queue, outcome, ids)
        self._write(self._core.engine.monitoring.log_action, *action)

    def audit_log(self, *, limit: int = 50, before: int | None = None) -> list[AuditEntry]:
        """Return what people have done, newest first. ``before`` is the last id of the page before. Contract: W4."""
        page = arguments.count(limit, "limit"), None if before is None else arguments.job_id(before, "before")
        return [watching.action(row) for row in self._read(self._core.engine.monitoring.audit_log, *page)]

    def transaction(self) -> Transaction:
        """Return a transaction for ``with store.transaction() as tx``. Contract: X1."""
        return Transaction(self._core)

    def notify(self, channel: str, payload: str | None = None) -> None:
        """Notify the calls that listen to a channel now. The payload has at most 7,000 bytes. Contract: X6."""
        notification = validation.name(channel, "channel"), validation.channel_payload(payload)
        self._write(self._core.engine.notify, *notification)
        self._core.notifier.wake(channel_address(channel))

    def listen(self, channel: str, *, timeout: Duration | None = None) -> Listener:
        """Return an iterator over the payloads of a channel from now on. It ends after ``timeout`` seconds without one.

        Contract: X6.
        """
        self._core.check_open()
        seconds = float("inf") if timeout is None else units.seconds(units.not_negative(timeout, "timeout"))
        name = validation.name(channel, "channel")
        return Listener(self._core, name, ThreadWaiter(channel_address(name)), seconds)

    def _read(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run an operation that only reads. It is free also in the block of a transaction (X1)."""
        self._core.check_open()
        return operation(*args, **kwargs)

    def _write(self, operation: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run an operation that takes no ``tx=``."""
        self._core.check_open()
        refuse_bypass(self._core)
        return operation(*args, **kwargs)

    def close(self) -> None:
        """Close the store. Waiting calls raise ``StoreClosed`` within a second. Contract: X8."""
        refuse_bypass(self._core)
        self._core.close()

    def __enter__(self) -> Store:
        self._core.check_open()
        return self

    def __exit__(self, *error: object) -> None:
        self.close()


class Listener(Iterator[str | None]):
    """The payloads of a channel, from the moment at which it was created until it is closed."""

    def __init__(self, core: Core, channel: str, waiter: ThreadWaiter, timeout: float) -> None:
        self._core = core
        self._waiter = waiter
        self._timeout = timeout
        self._arrived: deque[str | None] = deque()
        self._closed = False
        self._subscription: Subscription | None = None
        core.notifier.add(waiter)
        self._subscription = core.engine.subscribe(channel)

    def __next__(self) -> str | None:
        end = monotonic() + self._timeout
        while not self._arrived:
            self._waiter.clear()
            self._core.check_open()
            self._arrived.extend(self._subscription.take() if self._subscription else ())
            if not self._arrived:
                remaining = end - monotonic()
                if self._closed or remaining <= 0:
                    raise StopIteration
                self._waiter.wait(min(remaining, POLL))
        return self._arrived.popleft()

    def close(self) -> None:
        """Stop listening. A waiting call ends."""
        self._closed = True
        self._core.notifier.remove(self._waiter)
        if self._subscription is not None:
            self._subscription.close()
        self._waiter.wake()

    def __del__(self) -> None:
        self.close()
