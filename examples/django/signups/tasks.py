from collections.abc import Iterator

import sentry_sdk
from django.core.mail import send_mail
from django.utils import translation

import rota
import rota.contrib.sentry
from rota.contrib.django import app
from signups.models import Signup

try:
    from django.tasks import task
except ImportError:  # before Django 6
    from django_tasks import task

SENDER = "shop@example.org"
COMPANIES = {"example.org": "Example Ltd"}

rota.contrib.sentry.install(app)


@task(queue_name="mail")
def welcome(pk: int) -> str:
    """A django.tasks task, with the defaults from the settings."""
    address = Signup.objects.get(pk=pk).address
    send_mail("Welcome", "Good to have you here.", SENDER, [address])
    return f"welcomed {address}"


@app.task(fail_on=KeyError)
def look_up_company(pk: int) -> None:
    """A Rota task, with its own retry policy."""
    sentry_sdk.set_user({"id": pk})
    signup = Signup.objects.get(pk=pk)
    signup.company = COMPANIES[signup.address.partition("@")[2]]
    signup.save(update_fields=["company"])


@app.task(queue="mail")
def send_digest() -> None:
    send_mail("Signups", f"{Signup.objects.count()} so far.", SENDER, ["sales@example.org"])


app.schedule("0 7 * * *", send_digest.item())


@app.on_enqueue
def save_language(spec: rota.JobSpec) -> None:
    spec.headers["language"] = translation.get_language() or "en"


@app.around
def restore_language() -> Iterator[None]:
    with translation.override(rota.current_job().headers.get("language")):
        yield


@app.on_dead
def flag_for_review(job: rota.CurrentJob, error: BaseException) -> None:
    if job.name == look_up_company.name:
        Signup.objects.filter(pk=job.arguments["pk"]).update(needs_review=True)
