"""All that changes to use Rota as the broker."""

from config.settings import *  # noqa: F403
from config.settings import DATABASES, INSTALLED_APPS

CELERY_BROKER_TRANSPORT = "rota.contrib.celery:Transport"

if "postgresql" in DATABASES["default"]["ENGINE"]:
    INSTALLED_APPS = [*INSTALLED_APPS, "rota.contrib.django"]
    CELERY_BROKER_URL = f"postgresql:///{DATABASES['default']['NAME']}"
    CELERY_BROKER_TRANSPORT_OPTIONS = {"atomic": True}
else:
    CELERY_BROKER_URL = f"sqlite:///{DATABASES['default']['NAME'].with_name('broker.db')}"
