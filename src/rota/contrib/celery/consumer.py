"""Claims the jobs of one channel's queues, and hands them to Celery as messages."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import Any

from kombu.exceptions import ConnectionError
from kombu.transport import virtual

from rota.client._sync.job import Job
from rota.contrib.celery import worker
from rota.contrib.celery.broker import Broker
from rota.contrib.celery.leases import Delivery
from rota.contrib.celery.options import Options
from rota.contrib.celery.reporter import Status
from rota.core.clock import monotonic
from rota.core.models import ClaimRequest, Outcome
from rota.core.timeouts import limit_replies
from rota.core.units import MICROSECONDS
from rota.engines.base.pipeline import attempt, raise_first
from rota.errors import RotaError
from rota.worker.observability.logs import ERROR, WARNING, log
from rota.worker.poller import Poller
from rota.worker.service import Service

MAX_CLAIM = 100
MAX_FOREIGN_DELAY = 60
# After a long outage, other workers get this many seconds to send their late acks before their messages are claimed.
RECOVERY_DELAY = 2.0


class Consumer(Service):
    """The job side of a channel. Its thread fills a buffer, from which the channel's own thread takes messages."""

    name = "celery-consumer"

    def __init__(self, channel: Any, broker: Broker, options: Options, on_ready: Callable[[], None]) -> None:
        super().__init__()
        self._channel = channel
        self._broker = broker
        self._options = options
        self._on_ready = on_ready
        self._leases = broker.leases()
        self._reporter = broker.reporter()
        self._pool = worker.Pool.fed_by(channel, self._on_slot_freed)
        self._queues: list[str] = []
        self._buffer: deque[tuple[Delivery, virtual.Message]] = deque()
        self._delivered: dict[str, Delivery] = {}
        self._lock = threading.RLock()
        """Guards the queues and the buffer. Celery cancels its consumer in a signal handler."""
        self._poller = Poller(broker.store().session.engine, [], {})
        self._polled: list[str] = []
        self._claimed_at: dict[str, float] = {}
        self._resume_at = 0.0
        self._needs_room = False
        self._is_delivering = False
        """Whether a message has left the buffer, and may not have taken its slot in the pool yet."""

    # The channel's thread

    @property
    def awaits_task_ack(self) -> bool:
        """Whether Celery's worker holds a message that it has not acknowledged."""
        return self._pool is not None and bool(self._delivered)

    def add(self, queue: str) -> None:
        """Start consuming a queue."""
        if self not in self._reporter.consumers:
            self._reporter.consumers.append(self)
            self.start()
        self._queues = list(dict.fromkeys([*self._queues, queue]))
        self._reporter.wake()
        self.wake()

    def remove(self, queue: str) -> None:
        """Stop consuming a queue, and release its buffered messages."""
        with self._lock:
            self._queues = [name for name in self._queues if name != queue]
            self._release_buffered(lambda delivery: delivery.job.queue == queue)

    def take(self) -> tuple[str, virtual.Message] | None:
        """Return the next message and its queue, if there is one and it may start."""
        pool = self._pool
        with self._lock:
            if not self._buffer or not self._leases.may_start(self._buffer[0][0]):
                return None
            # Such a pool would start a waiting task even after its lease is lost, so the message waits here.
            if pool is not None and not pool.can_withdraw and pool.free_slots <= 0:
                return None
            delivery, message = self._buffer.popleft()
            self._delivered[delivery.tag] = delivery
            self._is_delivering = True
        return delivery.job.queue, message

    def get(self, queue: str) -> virtual.Message | None:
        """Claim one message directly."""
        while True:
            count, received = self._claim(queue, 1)
            for delivery, message in received:
                self._delivered[delivery.tag] = delivery
                return message
            if not count:
                return None

    def settle(self, tag: str, outcome: Outcome, delay: int | None = None) -> None:
        """Acknowledge, requeue or dead-letter a delivered message. Other tags are ignored."""
        if delivery := self._delivered.pop(tag, None):
            self._leases.settle(delivery, outcome, delay)
            self.refill()

    def requeue_all(self) -> None:
        for tag in list(self._delivered):
            self.settle(tag, "release")

    def refill(self) -> None:
        """Wake the thread if it is waiting for room that has appeared."""
        if self._needs_room and self._room() > 0:
            self.wake()

    def on_tick(self) -> None:
        """Make Celery drop its prefetched messages if one of them must not start, as it does when Redis goes down."""
        self._is_delivering = False
        self.refill()
        if self._pool is None:
            return
        doubtful = {tag for tag, each in list(self._delivered.items()) if not self._leases.may_start(each)}
        if doubtful and doubtful - worker.running_tags():
            raise ConnectionError("the lease on a prefetched message is lost or cannot be renewed")

    def close(self) -> None:
        """Release the messages whose tasks have not started. The others keep their leases until they end."""
        self.stop()
        self.join(monotonic() + self._leases.timeout)
        running = worker.running_tags()
        for tag, delivery in list(self._delivered.items()):
            delivery.is_orphan = True
            if tag not in running:
                self._delivered[tag] = replace(delivery)  # In case it was just starting, and is acknowledged later.
                self._leases.settle(delivery, "release")
        self._leases.flush()
        if self._pool is not None:
            self._pool.close()
        if self in self._reporter.consumers:
            self._reporter.consumers.remove(self)
            if not self._leases.is_failing:
                with suppress(RotaError):
                    self._reporter.report()

    def status(self) -> Status:
        pool, running = self._pool, worker.running_tags()
        jobs = [delivery.job for tag, delivery in list(self._delivered.items()) if pool is None or tag in running]
        if pool is None:
            return Status(self._queues, "", self._channel.qos.prefetch_count, len(jobs), jobs)
        return Status(self._queues, pool.node, pool.size, pool.busy, jobs)

    # The consumer's thread

    def run(self) -> None:
        try:
            super().run()
        finally:
            self._poller.unsubscribe()

    def on_error(self, error: Exception) -> None:
        super().on_error(error)
        self._leases.verify()
        if time.time() - (self.failing_since or 0) > self._leases.lease / 2:
            self._resume_at = monotonic() + self.max_backoff + RECOVERY_DELAY

    def step(self) -> float:
        """Claim once from each queue that may have jobs. Polling goes on without room, to notice an outage."""
        if self._polled != self._queues:
            self._poller.unsubscribe()
            queues = self._queues
            self._poller = Poller(self._broker.store().session.engine, queues, self._reporter.fleet)
            self._poller.subscribe(self.wake)
            self._polled = queues
        with self._lock:
            self._release_buffered(lambda delivery: delivery.is_lost)
        if self._buffer:
            self._on_ready()  # Its first lease may have been in doubt.
        started_at = monotonic()
        with limit_replies(self._leases.timeout):
            ready = self._poller.ready_queues()
            self._needs_room = bool(ready)
            if ready and self._leases.is_current and started_at >= self._resume_at and self._fetch(ready):
                return 0
        return max(self._poller.next_deadline(after=started_at) - monotonic(), 0)

    def _room(self) -> int:
        """Return how many more messages the channel may hold."""
        limit = self._channel.qos.prefetch_count or math.inf
        with self._lock:
            room = min(limit - len(self._delivered), MAX_CLAIM)
            if self._pool is not None and not self._pool.prefetches:
                room = min(room, self._pool.free_slots - self._is_delivering)
            return int(room) - len(self._buffer)

    def _fetch(self, ready: list[str]) -> bool:
        """Share the room among the queues. Return False if there is none."""
        strategy = self._options.queue_order_strategy
        if strategy == "round_robin":
            ready.sort(key=lambda queue: self._claimed_at.get(queue, 0))
        elif strategy == "sorted":
            ready.sort()
        room = self._room()
        counts: list[int | Exception] = []
        for index, queue in enumerate(ready):
            if room > 0:
                share = math.ceil(room / (len(ready) - index)) if strategy == "round_robin" else room
                counts.append(count := attempt(self._fetch_queue, queue, share))
                room -= count if isinstance(count, int) else 0
        raise_first(counts)
        return bool(counts)

    def _fetch_queue(self, queue: str, n: int) -> int:
        self._claimed_at[queue] = monotonic()
        count, received = self._claim(queue, n)
        # A claim also ends early after a suspect.
        is_drained = count < n and not any(delivery.job.claim.is_suspect for delivery, _ in received)
        self._poller.record_claim(queue, count, is_drained=is_drained)
        with self._lock:
            self._buffer += received
            if queue not in self._queues:
                self._release_buffered(lambda delivery: delivery.job.queue == queue)
        if received:
            self._on_ready()
        return count

    def _claim(self, queue: str, n: int) -> tuple[int, list[tuple[Delivery, virtual.Message]]]:
        """Claim up to `n` jobs. Return their number, and those that are messages to deliver."""
        handle, now = self._broker.queue(queue, for_worker=True), monotonic()
        # Holding one suspect at a time keeps a poison task from taking its neighbours with it.
        request = ClaimRequest(
            self._reporter.worker_id,
            n,
            visibility=round(self._leases.lease * MICROSECONDS),
            suspects="none" if self._leases.has_suspect() else "first",
        )
        result = handle.context.engine.claim(request)
        received = []
        for claim in result.claims:
            delivery = Delivery(f"{claim.id}.{claim.token}", Job(handle.context, claim), now, self._on_settled)
            if (message := self._to_message(delivery)) is None:
                self._release_foreign(delivery)
            elif self._leases.hold(delivery):
                received.append((delivery, message))
        for job_id in result.dead_ids:
            with suppress(RotaError):
                name = record.name if (record := handle.get_job(job_id)) else None
                self._reporter.count(queue, name, is_dead=True)
                log(ERROR, "job_dead", queue=queue, job_id=job_id, job_name=name, error="its workers keep being lost")
        return len(result.claims), received

    def _to_message(self, delivery: Delivery) -> virtual.Message | None:
        """Return a job's message, or `None` if it is some other kind of job."""
        job = delivery.job
        try:
            properties = job.payload["properties"]
            properties["delivery_tag"] = delivery.tag
            if job.attempts > 1 or job.releases:
                properties["delivery_info"]["redelivered"] = job.payload["headers"]["redelivered"] = True
            return virtual.Message(job.payload, channel=self._channel) if "delivery_info" in properties else None
        except Exception:
            return None

    def _release_foreign(self, delivery: Delivery) -> None:
        job = delivery.job
        hint = "it is not a Celery message, so it waits for `rota worker`: give native tasks a queue of their own"
        log(WARNING, "job_released", queue=job.queue, job_id=job.id, job_name=job.name, error=hint)
        self._reporter.record_foreign(job.queue, job.name)
        self._leases.settle(delivery, "release", min(2 ** min(job.releases, 6), MAX_FOREIGN_DELAY) * MICROSECONDS)

    def _release_buffered(self, is_selected: Callable[[Delivery], bool]) -> None:
        for entry in [entry for entry in self._buffer if is_selected(entry[0])]:
            self._buffer.remove(entry)
            self._leases.settle(entry[0], "release")

    # Other threads

    def _on_settled(self, delivery: Delivery) -> None:
        job = delivery.job
        if delivery.outcome != "release":
            self._reporter.count(job.queue, job.name, is_dead=delivery.outcome == "fail")
        if job.queue in self._poller.limited or job.claim.is_suspect:
            self._poller.unblock(job.queue)
            self.wake()

    def _on_slot_freed(self) -> None:
        self._on_ready()
        self.refill()
