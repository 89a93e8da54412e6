"""Stores Celery's messages as jobs, and runs those jobs with Celery's delivery guarantees."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import replace
from functools import partial
from typing import Any

from celery import Celery

from rota.app import App
from rota.client.options import JobSpec
from rota.contrib.celery import internals, marks, settings
from rota.contrib.celery.alarm import Alarm
from rota.core.redaction import store_location
from rota.errors import LeaseLost, RotaError
from rota.tasks.context import current_job, running_job
from rota.tasks.outcomes import Fail, Snooze
from rota.worker import django

MAX_RUNS = 3
"""How often an `acks_late` task may be lost before it is dead-lettered."""
TOMBSTONE_QUEUE = "celery.tombstones"
TOMBSTONE_SECONDS = 30 * 86_400
SUCCESSOR_KEY_SECONDS = 60

_delivery: ContextVar[internals.Delivery | None] = ContextVar("rota_celery_delivery", default=None)


class Bridge:
    """A Celery app and the Rota app that serves it. `attach` documents the arguments."""

    def __init__(self, app: App, celery: Celery, atomic: bool, lowest_first: bool | None) -> None:
        self.app, self.celery = app, celery
        self._registry = app._registry
        self._atomic, self._lowest_first = atomic, lowest_first
        self._alarm = Alarm()
        self._is_checked = False
        if atomic and self._registry.transactions is None:
            raise ValueError("atomic=True joins Django's transactions, so it needs the app rota.contrib.django.app")

    def install(self, module: str) -> None:
        """Replace Celery's broker, and prepare the worker. Importing `module` does the same in a child process."""
        internals.replace_broker(self.celery, self)
        self._registry.add_setup_module(module)
        self.app.on_startup(self._define_tasks)
        self.app.resource(self._lifespan)

    # Producers

    def publish(self, queue: str, envelope: internals.Envelope) -> None:
        """Store a message as a job."""
        self._check()
        lowest_first = settings.is_redis(self.celery) if self._lowest_first is None else self._lowest_first
        # `expires` is left to Celery, which must record the expiry in the result backend and in chords.
        spec: JobSpec[Any] = JobSpec(
            {"id": envelope.id, "args": envelope.args, "kwargs": envelope.kwargs, "__message__": envelope.text},
            queue=queue,
            name=envelope.task,
            run_at=envelope.eta,
            priority=-envelope.priority if lowest_first else envelope.priority,
            # A crash also costs prefetched jobs an attempt, and a job must not die without telling Celery.
            max_attempts=float("inf"),
            backoff=1,
        )
        if (delivery := _delivery.get()) and delivery.id == envelope.id:
            # `raise self.retry()` rolls back the task's transaction, which would take the retry with it.
            delivery.successors.append(spec)
        else:
            self._enqueue(spec)

    def _enqueue(self, *specs: JobSpec[Any]) -> None:
        queue = self._registry.root.queue(specs[0].queue)
        if self._atomic and self._registry.transactions is not None:
            self._registry.transactions.submit(self.app.store, lambda tx: queue.enqueue_many(specs, tx=tx))
        else:
            queue.enqueue_many(specs)

    def revoke(self, task_ids: list[str], terminate: bool) -> None:
        """Revoke tasks, which may not have been sent yet."""
        if task_ids:
            self._add_tombstones(*task_ids, *(f"terminate:{task_id}" for task_id in task_ids if terminate))

    def _add_tombstones(self, *keys: str) -> None:
        """A tombstone is a finished job whose unique key outlives it."""
        tombstone: JobSpec[None] = JobSpec(None, queue=TOMBSTONE_QUEUE)
        self._enqueue(*(replace(tombstone, unique_key=key, unique_for=TOMBSTONE_SECONDS) for key in keys))
        if self._atomic:
            from rota.contrib.django.transactions import atomic_connection

            if connection := atomic_connection():
                connection.on_commit(self._finish_tombstones)
                return
        self._finish_tombstones()

    def _finish_tombstones(self) -> None:
        queue = self._registry.root.queue(TOMBSTONE_QUEUE)
        while tombstones := queue.claim_batch("revoke", 1_000):
            queue.ack_batch(tombstones)
        queue.sweep_expired()  # No worker serves this queue.

    def _has_tombstone(self, key: str) -> bool:
        return self._registry.root.queue(TOMBSTONE_QUEUE).find_key(key) is not None

    def _check(self) -> None:
        if not self._is_checked:
            files = {store_location(f"sqlite:///{name}") for name in django.database_names().values()}
            is_shared = store_location(str(self._registry.binding)) in files
            settings.check(self.celery, would_deadlock=is_shared and not self._atomic)
            self._is_checked = True

    # Workers

    def _define_tasks(self) -> None:
        internals.import_tasks(self.celery)
        self._check()
        conf, processes = self.celery.conf, settings.uses_processes(self.celery)
        options: dict[str, Any] = {"timeout": None, "retry_on": Exception, "fail_on": (), "processes": processes}
        for name, task in self.celery.tasks.items():
            defined = self.app.task(name=name, queue=conf.task_default_queue, **options)(self._run)
            defined._definition.is_unrepeatable = not task.acks_late
        for queue in settings.queues(self.celery):
            declared = self._registry.queue_options(queue).get("concurrency")
            self.app.queue(queue, concurrency=declared or settings.concurrency(self.celery))

    def _lifespan(self) -> Iterator[None]:
        if self._registry.root.is_child:
            internals.start_process(self.celery, is_child=True, runs_tasks=True)
            self._alarm.start()
            yield
            internals.stop_process(self.celery, is_child=True, runs_tasks=True)
            return
        settings.warn_about_ignored(self.celery)
        logging.getLogger("rota.worker").addFilter(self._is_news)
        runs_tasks = not settings.uses_processes(self.celery)
        with ThreadPoolExecutor(1) as thread:  # Signal receivers may use Django's ORM, which refuses an event loop.
            thread.submit(internals.start_process, self.celery, is_child=False, runs_tasks=runs_tasks).result()
        yield
        with ThreadPoolExecutor(1) as thread:
            thread.submit(internals.stop_process, self.celery, is_child=False, runs_tasks=runs_tasks).result()

    def _is_news(self, record: logging.LogRecord) -> bool:
        """Celery logs its tasks' failures itself."""
        return vars(record).get("event") != "job_dead" or vars(record).get("job_name") not in self.celery.tasks

    def _run(self, id: str, args: str, kwargs: str, __message__: str) -> None:
        """Run a job. `args` and `kwargs` are only for people to read."""
        job = running_job.get()
        delivery = internals.Delivery(self.celery, __message__, job.claim.attempts > 1 or job.claim.releases > 0)
        _delivery.set(delivery)
        if delivery.decode():
            self._deliver(job, delivery)
        for number, spec in enumerate(delivery.successors):
            once = replace(spec, unique_key=f"celery:{job.claim.token}:{number}", unique_for=SUCCESSOR_KEY_SECONDS)
            marks.persist(job, partial(self._enqueue, once))
        if delivery.is_requeued:
            raise Snooze(0)
        has_failed = delivery.error is not None and not delivery.successors
        if not delivery.task.acks_late:
            # The worker acks in batches, and a crash before that would look like a loss.
            with suppress(RotaError):
                if not marks.persist(job, job.heartbeat if has_failed else current_job().ack):
                    outcome = "failed" if has_failed else "finished"
                    marks.persist(job, lambda: self._add_tombstones(f"{outcome}:{job.id}:{job.claim.claimed_at}"))
        if has_failed:
            raise Fail(delivery.traceback) from delivery.error

    def _deliver(self, job: Any, delivery: internals.Delivery) -> None:
        """Run a task, unless it is lost, revoked or over its rate limit."""
        task = delivery.task
        if marks.persist(job, lambda: _is_lost(job, task)):
            if task.acks_late or not marks.persist(job, lambda: self._has_outlived_lease(job)):
                delivery.report_loss()
        elif delivery.accept(is_revoked=marks.persist(job, lambda: self._has_tombstone(delivery.id))):
            if rate := settings.rate_limit(task):
                marks.persist(job, lambda: marks.wait_for_turn(job, rate))
            if not task.acks_late:
                marks.persist(job, lambda: marks.record_start(job))
            delivery.run(self._alarm, lambda: self._has_tombstone(f"terminate:{delivery.id}"))

    def _has_outlived_lease(self, job: Any) -> bool:
        """Return whether the earlier run has finished after all. Snooze until it ends, and fail if it did."""
        run = f"{job.id}:{marks.started_at(job)}"
        if job.claim.has_lost_lease and not self._has_tombstone(f"finished:{run}") and marks.is_still_running(job):
            raise Snooze(2)
        if not job.heartbeat():
            raise LeaseLost(f"job {job.id} lost its lease again")
        if self._has_tombstone(f"failed:{run}"):
            raise Fail("the task failed after its lease had expired: see Celery's result or the worker's log")
        return self._has_tombstone(f"finished:{run}")


def _is_lost(job: Any, task: Any) -> bool:
    """Return whether an earlier run was cut short, and Celery would not run the task again."""
    if not task.acks_late:
        return marks.has_started(job)
    if job.claim.attempts == 1:
        return False
    # Celery redelivers a task whose whole worker died, but by default not one whose child process did.
    is_redelivered = job.claim.has_lost_lease or task.reject_on_worker_lost
    return not is_redelivered or marks.count_restart(job) >= MAX_RUNS
