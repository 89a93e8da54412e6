import logging

import rota
from bench.apps import CONCURRENCY, URL, celery_app
from rota.contrib.celery import attach

app = rota.App(f"{URL}?create=true" if URL.startswith("postgresql") else URL)
app.queue("celery", concurrency=CONCURRENCY)
attach(app, celery_app.app)
logging.getLogger("celery").setLevel(logging.ERROR)  # As on Celery's own worker.

enqueue = celery_app.enqueue
