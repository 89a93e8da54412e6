"""A small store that uses every feature, and a workload that processes it."""

from __future__ import annotations

from typing import Any

import rota
from rota import DeadLetterFilter, JobSpec
from rota.client import transfer
from rota.model.rows import NewMetric, WorkerReport
from rota.testing import ManualClock
from support import studio

from . import applications

WRITTEN_AT = 1_800_000_000
DAY = 86_400


def write(store: rota.Store, clock: ManualClock, release: str) -> None:
    """Populate a store as a release did. Its snapshot depends on this data, so add new features for later ones only."""
    applications.write(store)
    _write_jobs(store, clock)
    _write_groups(store, clock)
    _write_batches(store)
    store.schedules.put("digest", "0 7 * * mon-fri", JobSpec("digest", queue="mails"), tz="Europe/Prague", missed="all")
    store.schedules.put("poll", 3600, JobSpec("poll", queue="mails", unique_key="poll"), overlap="skip", within=DAY)
    store.schedules.put("report", "@monthly", JobSpec("report", queue="mails"), jitter=60)
    store.schedules.run_now("digest")
    store.schedules.pause("report", reason="the printer is out of paper")
    store.log_action("ada@laptop", "rota redrive mails 17", queue="mails", outcome="1 job", ids=[17])
    metrics = [NewMetric("mails", "send_receipt", 3, 2, 1, 1_500_000)]
    store.session.engine.monitoring.report(WorkerReport("worker", None, ["mails", "steps"], metrics))
    if release != "0.1.0":
        write_job_without_its_key(store)
    if release not in ("0.1.0", "0.2.0.dev3"):
        store.configure("calls", group="x", max_running=3, rate="10/s")
    if has_studio(release):
        applications.write_studio(store)


def has_studio(release: str) -> bool:
    """Return whether a release had the features of `support.studio`."""
    return not release.startswith(("0.1.", "0.2.")) and release not in ("0.3.0.dev5", "0.3.0.dev7")


def write_job_without_its_key(store: rota.Store) -> None:
    """Redrive a job whose unique key another job has taken in the meantime."""
    invoices = store.queue("invoices")
    first = invoices.enqueue("first", unique_key="invoice")
    invoices.claim_one("worker").fail("no such customer")
    invoices.enqueue("second", unique_key="invoice")
    invoices.redrive([first])


def export(release: str) -> str:
    """Return the export file of a populated store."""
    clock, lines = ManualClock(WRITTEN_AT), list[str]()
    with rota.open("memory://", clock=clock) as store:
        write(store, clock, release)
        # An export refuses live workers, valid leases, and jobs that the next claim would dead-letter.
        clock.advance(DAY)
        for name in store.queues():
            store.queue(name).claim_one(min_priority=2**31 - 1)
        transfer.write_export(transfer.dump(store.session.engine), lines.append)
    return "".join(lines)


def _write_jobs(store: rota.Store, clock: ManualClock) -> None:
    mails = store.queue("mails", keep_done=30 * DAY, keep_dead=90 * DAY, max_attempts=2, backoff=60)
    mails.enqueue({"to": "ada", "text": "Žluťoučký kůň ' \" \\ \n"}, headers={"trace": "1"}, name="send_receipt")
    mails.claim_one("worker").ack({"sent": True})
    for number in range(3):
        mails.enqueue(number, name="send_receipt")
        mails.claim_one("worker").fail(f"Traceback\nOSError: mailbox {number} is full")
    for payload in ("last lease expired", "first lease expired", "retried"):
        mails.enqueue(payload, max_attempts=1 if payload == "last lease expired" else None)
        mails.claim_one("worker", visibility=30)
    mails.claim_one("worker")
    clock.advance(31)
    mails.enqueue("retried", unique_key="retried", unique_for=DAY)
    for job in mails.claim_batch("worker", 10):
        if job.payload == "retried":
            job.retry("Traceback\nTimeoutError: no answer", 600)
        else:
            job.release(delay=300)
    mails.enqueue("running")
    running = mails.claim_one("worker", visibility=600)
    running.progress(0.5, "half")
    running.heartbeat()
    mails.enqueue("abandoned")
    mails.claim_one("worker", visibility=1)
    mails.enqueue("expired", expires=1)
    clock.advance(2)
    mails.sweep_expired()
    mails.enqueue("expires", expires=60)
    mails.enqueue("delayed", delay=120, priority=-3)
    mails.enqueue("urgent", priority=7, unique_key="once", unique_until="start")
    mails.enqueue("plain", run_at=WRITTEN_AT + DAY / 2)


def _write_groups(store: rota.Store, clock: ManualClock) -> None:
    store.set_limit("api", max_running=2, rate="100/m")
    store.queue("steps", ordered=True, on_dead="pause", keep_dead=90 * DAY).enqueue_many(
        [JobSpec([group, number], group=group) for number in range(3) for group in ("a", "b", "c", "d")]
    )
    steps = store.queue("steps")
    first, second = steps.claim_batch("worker", 3)[:2]
    first.ack()
    second.fail("the step is wrong")
    steps.pause("d", reason="asked by a customer", until=WRITTEN_AT + 7200)
    calls = store.queue("calls", max_running_per_group=2, rate_per_group="1/s", limits=["api"], max_running=5)
    calls.enqueue_many(
        [JobSpec([group, number], group=group, priority=number) for group in "xy" for number in range(4)]
    )
    calls.claim_batch("worker", 3)
    store.queue("paused").enqueue("later")
    store.queue("paused").pause(reason="until the release", until=WRITTEN_AT + 3600)
    events = store.transport("events", max_attempts=2, on_dead="pause")
    for number in range(3):
        events.publish("ada", {"event": number})
        events.publish("bob", {"event": number}, priority=2)
    events.nack(events.claim("worker"), 60)
    events.claim("worker")


def _write_batches(store: rota.Store) -> None:
    parts = store.queue("parts", keep_done=30 * DAY, max_attempts=1)
    done = parts.start_batch([1, 2], JobSpec("sum", queue="parts"), name="ended")
    parts.ack_batch([job.id for job in parts.claim_batch("worker", 2)], "worker")
    assert done.stats().finished_at is not None
    parts.start_batch([3, 4], JobSpec("sum", queue="parts"), name="open")
    parts.start_batch([5, 6], JobSpec("sum", queue="parts"), name="held up", when="done")
    parts.claim_batch("worker", 6)[-1].fail("no such part")


def read(store: rota.Store) -> dict[str, Any]:
    """Return everything that the inspection API reports."""
    contents: dict[str, Any] = {
        "limits": store.limits(),
        "schedules": store.schedules.list(),
        "fire_times": [store.schedules.next(schedule.name, 3) for schedule in store.schedules.list()],
        "batches": [(batch.name, batch.stats()) for batch in store.batches()],
        "audit_log": store.audit_log(),
        "overview": store.overview(),
        "task_metrics": store.metrics(by_task=True),
        "queue_metrics": store.metrics(),
    }
    for name in store.queues():
        queue = store.queue(name)
        contents[name] = [queue.stats(), queue.peek(100), queue.groups(), queue.failures(), *queue.jobs(limit=1_000)]
    tasks = store.queue(applications.TASKS)
    # On a manual clock, steps share a time, and so have no order.
    contents["steps"] = [sorted(map(repr, tasks.steps(job.id))) for job in tasks.jobs()]
    # Some checkpoints matter only in a race or after a change of code, so no resumed job would miss them.
    rows = tasks.context.engine.checkpoints([job.id for job in tasks.jobs()], "")
    contents["checkpoints"] = sorted(row.name for row in rows)
    return contents


def process(store: rota.Store, clock: ManualClock) -> list[Any]:
    """Simulate four days of processing, and return a log of what happened. `applications.resume` does the rest."""
    log: list[Any] = []
    for name in _plain_queues(store):
        queue = store.queue(name)
        running = [job.id for job in queue.jobs("processing")]
        # Half of the leases belong to a worker that survived the upgrade.
        log.append((name, queue.ack_batch(running[::2], "worker")))
        log.append((name, queue.redrive(where=DeadLetterFilter()).count))
    worker = rota.App(store)
    for _ in range(16):
        clock.advance(DAY / 4)
        worker.drain()
        for name in _plain_queues(store):
            queue = store.queue(name)
            for group in queue.groups(paused=True):
                log.append((name, group.name, queue.resume(group.name)))
            for job in queue.claim_batch("new worker", 100):
                log.append((name, job.group, job.payload, job.attempts, job.headers, job.ack("done")))
    store.schedules.resume("report")
    return log


def _plain_queues(store: rota.Store) -> list[str]:
    return [name for name in store.queues() if name not in (*applications.QUEUES, *studio.QUEUES)]
