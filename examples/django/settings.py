import sentry_sdk

SECRET_KEY = "for this example only"
TIME_ZONE = "UTC"
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "signups.views"
INSTALLED_APPS = ["rota.contrib.django", "signups"]
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.sqlite3",
        "NAME": "site.db",
        "OPTIONS": {"transaction_mode": "IMMEDIATE"},
        "TEST": {"NAME": "test.db"},
    }
}
TASKS = {
    "default": {
        "BACKEND": "rota.contrib.django.RotaBackend",
        "QUEUES": ["default", "mail"],
        "OPTIONS": {"max_attempts": 3, "timeout": 60, "queues": {"mail": {"rate": "10/s"}}},
    }
}
EMAIL_BACKEND = "django.core.mail.backends.console.EmailBackend"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"

# Sends nothing unless SENTRY_DSN is set.
sentry_sdk.init()
