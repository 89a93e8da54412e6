"""Sample data for the dashboard's tests."""

from __future__ import annotations

import json
import traceback
from urllib.parse import quote, urlencode

import rota
from rota import JobSpec
from rota.model.metrics import bucket_of
from rota.model.rows import NewMetric, WorkerReport
from rota.web.routes import GET_ROUTES
from support.workflows import start_sagas

XSS = """"'></title><script>alert(1)</script><img src=x onerror=alert(1)>&amp;"""


def report(
    store: rota.Store,
    queue: str,
    done: int = 0,
    *,
    task: str | None = None,
    retried: int = 0,
    seconds: float = 0.1,
    **about: object,
) -> None:
    """Store a report from a worker that serves `queue`. `about` overrides fields of its `WorkerRecord`."""
    defaults = {
        "host": "blue",
        "version": "1",
        "process": 7,
        "queues": [queue],
        "concurrency": 5,
        "busy": 0,
        "running": [],
    }
    duration, attempts = round(seconds * 1e6), done + retried
    histogram = {bucket_of(duration): attempts} if duration else {}
    metric = NewMetric(queue, task, done, 0, retried, duration * attempts, histogram)
    store.session.engine.monitoring.report(WorkerReport(queue, json.dumps(defaults | about), [queue], [metric]))


def fail_next(queue: rota.Queue, error: Exception) -> None:
    """Dead-letter the next job with a traceback, as a worker would."""
    try:
        raise error
    except Exception:
        queue.claim_one("blue-1").fail(traceback.format_exc())


class Shop:
    """Fills an empty store with jobs in every state."""

    def __init__(self, store: rota.Store) -> None:
        store.configure("orders", ordered=True, on_dead="pause")
        store.configure("images", max_running_per_group=1)
        orders, mails, images, reports = (store.queue(name) for name in ("orders", "mails", "images", "reports"))

        charges = [JobSpec({"order": n}, group=f"customer-{n % 3}", name="charge") for n in range(7)]
        self.blocked = orders.enqueue_many(charges)[-1]
        fail_next(orders, ValueError("Card declined"))

        ids = mails.enqueue_many(
            JobSpec({"to": f"{n}@example.org"}, name="deliver", keep_done=3_600) for n in range(16)
        )
        for _ in range(12):
            fail_next(mails, TimeoutError("No response within 30 s"))
        fail_next(mails, KeyError("vat_id"))
        mails.claim_one().ack({"sent": True})
        mails.claim_one().retry("ConnectionError: refused", delay=600)
        self.dead, self.done = ids[0], ids[13]
        self.cause = mails.failures()[0].cause
        self.scheduled = mails.enqueue({"to": "later"}, delay=3_600, unique_key="digest")

        self.running = images.enqueue({"image": "cover.tif"}, group="customer-7")
        images.claim_one("blue-1").retry(OSError("image file is truncated"), delay=0)
        images.claim_one("blue-2")

        self.batch = reports.start_batch([JobSpec(11, group="customer-1"), 12], JobSpec("merge"), name="monthly").id
        reports.pause(reason="maintenance")
        store.schedules.put("close-books", "0 4 * * *", JobSpec({}, queue="reports"), tz="Europe/Berlin")
        store.schedules.run_now("close-books")
        store.schedules.put("poll", 90, JobSpec({}, queue="mails"))
        store.schedules.pause("poll", reason="migration")
        store.log_action("admin", "rota resume orders", queue="orders", outcome="Resumed queue orders.")
        report(store, "mails", 120, task="deliver", retried=30)
        report(store, "images", 8, busy=1, running=[(self.running, "images", "resize", round(store.now() * 1e6))])

    def urls(self, route: str) -> list[str]:
        """Return example URLs for a route."""
        jobs = {self.blocked: "orders", self.dead: "mails", self.done: "mails", self.running: "images"}
        examples = {
            "/queues/detail": ["/queues/detail?queue=mails&range=7d", "/queues/detail?queue=reports"],
            "/queues/groups": ["/queues/groups?queue=orders"],
            "/jobs": ["/jobs?queue=mails", "/jobs?queue=orders", "/jobs?queue=orders&group=customer-0&search=nothing"],
            "/jobs/{id:int}": [f"/jobs/{id}?queue={queue}" for id, queue in jobs.items()],
            "/tasks/detail": ["/tasks/detail?queue=mails&name=deliver"],
            "/failures/redrive": [f"/failures/redrive?queue=mails&cause={quote(self.cause)}"],
            "/schedules/detail": ["/schedules/detail?name=close-books"],
            "/search": ["/search?q=customer-1"],
            "/actions/{action}": ["/actions/pause?queue=mails", "/actions/purge?queue=mails&all=1"],
        }
        return examples.get(route, [route])

    def all_urls(self) -> list[str]:
        """Return example URLs for every route."""
        return [url for route in GET_ROUTES for url in self.urls(route)]


def store_hostile_text(store: rota.Store, text: str) -> list[str]:
    """Use `text` for every stored name, payload, error and reason. Return URLs that display it."""
    queue = store.queue(text)
    sagas = start_sagas(store, text, queue=f"{text[:200]}2")
    spec = JobSpec({text: text}, queue=text, group=text, name=text)
    job_id = queue.enqueue({text: text}, group=text, name=text, unique_key=text)
    queue.start_batch([spec] * 3, spec, name=text)
    queue.claim_one(text).fail(text)
    queue.claim_one(text).retry(text, delay=600)
    queue.claim_one(text)
    queue.signal(job_id, text, text)
    queue.pause(text, reason=text)
    store.schedules.put(text, "@daily", spec)
    store.schedules.pause(text, reason=text)
    store.log_action(text, text, queue=text, outcome=text)
    report(store, text, 1, task=text, host=text, unknown=[(text, text)], running=[(job_id, text, text, 0)])
    query = urlencode({"queue": text, "name": text, "q": text})
    urls = [f"{route.replace('{id:int}', str(job_id)).replace('{action}', 'pause')}?{query}" for route in GET_ROUTES]
    urls += [f"/jobs/{saga}" for saga in sagas.values()]
    return [f"{url}&cause={quote(queue.failures()[0].cause)}" if url.startswith("/failures/") else url for url in urls]
