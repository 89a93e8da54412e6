"""A reusable application, which knows nothing about the project's Celery app."""

import time

from celery import shared_task


@shared_task(bind=True, rate_limit="2/s")
def send(self, address):
    return {"queue": self.request.delivery_info["routing_key"], "at": time.time()}
