"""Settings with Redis as the broker."""

import os
from pathlib import Path

SECRET_KEY = "only-for-this-example"
INSTALLED_APPS = ["django_celery_results", "newsletter", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
USE_TZ = True

if "PGDATABASE" in os.environ:  # libpq reads the other PG* variables.
    DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": os.environ["PGDATABASE"]}}
else:
    DATABASES = {
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": Path(__file__).parent.parent / "shop.db",
            "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 30, "init_command": "PRAGMA journal_mode=WAL"},
        }
    }

CELERY_BROKER_URL = "redis://localhost"
CELERY_RESULT_BACKEND = "django-db"
CELERY_TASK_TRACK_STARTED = True
CELERY_TASK_ROUTES = {"newsletter.*": {"queue": "mail"}}
CELERY_TASK_SEND_SENT_EVENT = True
CELERY_WORKER_SEND_TASK_EVENTS = True
CELERY_WORKER_CONCURRENCY = 1
CELERY_BEAT_SCHEDULE = {"stock": {"task": "shop.tasks.note", "schedule": 2, "args": ["stock", "counted"]}}
