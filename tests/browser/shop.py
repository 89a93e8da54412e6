"""A small shop with jobs in every state, and the address of each page that shows it."""

from __future__ import annotations

import traceback
from collections.abc import Callable
from urllib.parse import quote

import rota
from rota import JobSpec


class Shop:
    """Fills an empty store, and knows where its pages are."""

    def __init__(self, store: rota.Store) -> None:
        store.configure("orders", ordered=True, on_dead="pause")
        store.configure("images", max_running_per_group=1)
        orders, mails, images = (store.queue(name, max_attempts=1) for name in ("orders", "mails", "images"))

        charges = [JobSpec({"order": n}, group=f"customer-{n % 3}", name="charge") for n in range(9)]
        self.waiting = orders.enqueue_many(charges)[-1]
        fail(orders, lambda: 1 / 0)

        mails.enqueue_many([JobSpec({"to": f"{n}@example.org"}, name="deliver", keep_done=3_600) for n in range(20)])
        for _ in range(12):
            fail(mails, time_out)
        for _ in range(3):
            fail(mails, lambda: {}["vat_id"])
        self.dead = mails.dead_letters()[0].id
        self.cause = mails.failures()[0].cause
        done = mails.claim_one("blue-1")
        done.ack({"sent": True})
        self.done = done.id
        self.later = mails.enqueue({"to": "later"}, delay=3_600, unique_key="digest")

        self.running = images.enqueue({"image": "u/7/cover.tif"}, group="customer-7", max_attempts=5)
        images.claim_one("blue-1").retry(OSError("image file is truncated (5 bytes not processed)"), delay=0)
        images.claim_one("blue-2")
        self.behind = images.enqueue({"image": "u/7/back.tif"}, group="customer-7")

        store.queue("reports").enqueue({"month": 11}, group="customer-1")
        store.queue("reports").pause(reason="the printer is out of paper")
        store.schedules.put("close-books", "0 4 * * *", JobSpec({}, queue="reports"), tz="Europe/Berlin")
        store.schedules.put("poll", 90, JobSpec({}, queue="mails"))
        store.schedules.pause("poll", reason="they moved")
        store.log_action("ada@blue", "rota resume orders", queue="orders", outcome="orders is resumed.")

    def addresses(self) -> dict[str, list[str]]:
        """Return the addresses of each route."""
        jobs = {
            "orders": [self.waiting],
            "mails": [self.dead, self.done, self.later],
            "images": [self.running, self.behind],
        }
        return {
            "/": ["/"],
            "/jobs": [
                "/jobs",
                "/jobs?queue=mails",
                "/jobs?queue=mails&state=dead",
                "/jobs?queue=orders&group=customer-0",
            ],
            "/jobs/{id:int}": [f"/jobs/{id}?queue={queue}" for queue, ids in jobs.items() for id in ids],
            "/groups": ["/groups?queue=orders"],
            "/find": ["/find?q=customer-1", "/find?q=nothing"],
            "/do/{action}": ["/do/pause?queue=mails", f"/do/cancel?queue=orders&id={self.waiting}"],
            "/failures": ["/failures", "/failures?error=nothing"],
            "/failures/redrive": [f"/failures/redrive?queue=mails&cause={quote(self.cause)}"],
            "/workers": ["/workers"],
            "/schedules": ["/schedules", "/schedules?name=close-books"],
            "/log": ["/log"],
        }


def time_out() -> None:
    raise TimeoutError("No answer from 10.0.4.2 within 30 s")


def fail(queue: rota.Queue, work: Callable[[], object]) -> None:
    """Let the next job fail as it does in a worker, with a traceback."""
    job = queue.claim_one("blue-1")
    try:
        work()
    except Exception:
        job.fail(traceback.format_exc())
