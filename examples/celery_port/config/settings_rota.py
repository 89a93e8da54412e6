"""All that changes to run the project on Rota."""

from config.settings import *  # noqa: F403
from config.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "rota.contrib.django"]
TASKS = {
    "default": {
        "BACKEND": "rota.contrib.django.RotaBackend",
        "OPTIONS": {"celery": {"app": "config.celery.app", "atomic": True}},
    }
}
CELERY_BROKER_TRANSPORT = "rota.contrib.celery:DjangoTransport"
