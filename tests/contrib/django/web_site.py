"""A Django site with the dashboard: `python web_site.py` visits it under WSGI and ASGI, in the current directory."""
# The settings have to be ready before other parts of Django are imported.
# ruff: noqa: E402

from __future__ import annotations

import asyncio
from typing import Any

import django
from asgiref.sync import sync_to_async
from django.conf import settings

settings.configure(
    ALLOWED_HOSTS=["testserver"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db", "ATOMIC_REQUESTS": True}},
    INSTALLED_APPS=[
        "django.contrib.auth",
        "django.contrib.contenttypes",
        "django.contrib.sessions",
        "rota.contrib.django",
    ],
    MIDDLEWARE=[
        "django.contrib.sessions.middleware.SessionMiddleware",
        "django.middleware.csrf.CsrfViewMiddleware",
        "django.contrib.auth.middleware.AuthenticationMiddleware",
    ],
    PASSWORD_HASHERS=["django.contrib.auth.hashers.MD5PasswordHasher"],
    ROOT_URLCONF=__name__,
    SECRET_KEY="of this test",
    TASKS={"default": {"BACKEND": "rota.contrib.django.RotaBackend"}},
    USE_TZ=True,
)
django.setup()

from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import Permission, User
from django.core.management import call_command
from django.test import AsyncClient, Client
from django.urls import re_path

import rota.contrib.django
from rota.contrib.django import web


def authorize(request: Any, action: str) -> bool:
    return action == "read" or request.user.username == "ada"


urlpatterns = [
    re_path(r"^ops/rota/(.*)", login_required(web.view(authorize=authorize))),
    re_path(r"^default/(.*)", web.view()),
]


def sign_in(name: str, **fields: Any) -> Client:
    client = Client(enforce_csrf_checks=True)
    client.force_login(User.objects.create_user(name, **fields))
    return client


def visit() -> None:
    """Check who sees and changes what."""
    store = rota.contrib.django.app.store
    job = store.queue("mails").enqueue("hello")
    stranger, ada, bob, eve = Client(), sign_in("ada"), sign_in("bob", is_staff=True), sign_in("eve")

    refused = stranger.get("/ops/rota/jobs")
    assert (refused.status_code, refused.headers["Location"]) == (302, "/accounts/login/?next=/ops/rota/jobs")
    User.objects.get(username="eve").user_permissions.add(Permission.objects.get(codename="view_dashboard"))
    assert [client.get("/default/jobs").status_code for client in (stranger, bob, eve)] == [403, 403, 200]
    assert "Pause queue" not in eve.get("/default/jobs?queue=mails").content.decode()

    page = ada.get(f"/ops/rota/jobs/{job}")
    assert page.headers["Content-Security-Policy"].startswith("default-src 'self'")
    assert 'action="/ops/rota/search"' in page.content.decode()
    assert "/actions/cancel" in page.content.decode()

    def cancel(client: Client, site: str) -> Any:
        form, kind = f"queue=mails&id={job}", "application/x-www-form-urlencoded"
        return client.post("/ops/rota/actions/cancel", form, kind, headers={"Sec-Fetch-Site": site})

    assert cancel(bob, "same-origin").status_code == 403
    assert cancel(ada, "cross-site").status_code == 403
    assert store.queue("mails").get_job(job) is not None
    done = cancel(ada, "same-origin")
    assert (done.status_code, done.headers["Location"]) == (303, "/ops/rota/jobs?queue=mails")
    assert store.queue("mails").get_job(job) is None
    assert store.audit_log()[0].who == "ada"
    assert "Cancelled job" in ada.get(done.headers["Location"]).content.decode()


async def visit_async() -> None:
    """Check that it also works under ASGI."""
    client = AsyncClient()
    await sync_to_async(client.force_login)(await User.objects.aget(username="ada"))
    pages = [await client.get(f"/ops/rota/{path}") for path in ("", "jobs?queue=..", "static/rota.css")]
    assert [page.status_code for page in pages] == [200, 200, 200]
    assert pages[2].headers["Content-Type"].startswith("text/css")


if __name__ == "__main__":
    call_command("migrate", verbosity=0)
    call_command("makemigrations", check=True, verbosity=0)
    call_command("dumpdata", all=True, output="dump.json", verbosity=0)
    visit()
    asyncio.run(visit_async())
    print("all pages as expected")
