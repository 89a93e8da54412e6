"""The shop's settings, with Rota."""

INSTALLED_APPS = ["rota.contrib.django", "shop"]
DATABASES = {
    "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db", "OPTIONS": {"transaction_mode": "IMMEDIATE"}}
}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

TASKS = {
    "default": {
        "BACKEND": "rota.contrib.django.RotaBackend",
        "QUEUES": ["default", "marketing"],
        "OPTIONS": {"max_attempts": 1, "keep_done": 86400},
    }
}
