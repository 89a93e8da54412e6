"""The dashboard's repairs in each kind of deployment, checked by what a worker does afterwards."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import httpx2
import pytest
from starlette.testclient import TestClient

import rota
import rota.web
from rota.serialization.codecs import JSON
from support.envelopes import envelope
from support.sealed import Sealed
from support.tab import Tab
from support.valkey import Cluster

pytestmark = pytest.mark.parametrize(
    "deployment",
    ["codec", *(pytest.param(name, marks=pytest.mark.long) for name in ("postgresql", "valkey", "cluster", "django"))],
)

APPROVED_BY = rota.Signal("approved-by", str)
CONFIRM, VALUE = "Go ahead anyway", "Value (JSON)"


@dataclass
class Site:
    """An app with its dashboard. Its tasks call `do` for their side effects."""

    app: rota.App
    tab: Tab
    broken: set[str] = field(default_factory=set)
    effects: list[str] = field(default_factory=list)

    def do(self, effect: str) -> str:
        if effect in self.broken:
            raise rota.Fail(f"{effect} is broken")
        self.effects.append(effect)
        return effect

    def work(self, *queues: str) -> list[str]:
        """Run a worker until it is idle, and return the effects that it had."""
        self.effects.clear()
        self.app.run(queues=list(queues) or None, burst=True, signals=False)
        return list(self.effects)

    def open(self, result: rota.Result[Any]) -> Tab:
        """Go to a job's page."""
        return self.tab.visit(f"/jobs/{result.id}")


def allow_all(request: object, action: str) -> bool:
    return True


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with closing(Cluster()) as cluster:
        yield cluster


@contextmanager
def django_site(database_url: str) -> Iterator[Site]:
    """Mount the dashboard in a project whose store is in its own database."""
    from django.core.handlers.wsgi import WSGIHandler
    from django.test import override_settings
    from django.urls import re_path

    from contrib.django.project import project  # Configures Django, for the imports below too.
    from rota.contrib.django import web

    class Urls:
        urlpatterns = (re_path(r"^ops/rota/(.*)", web.view(authorize=allow_all)),)

    with (
        project(database_url, store={"clock": None}) as started,
        override_settings(ROOT_URLCONF=Urls, ALLOWED_HOSTS=["testserver"]),
    ):
        transport = httpx2.WSGITransport(WSGIHandler())
        with httpx2.Client(transport=transport, base_url="http://testserver", follow_redirects=True) as client:
            yield Site(started.app, Tab(client, "/ops/rota"))


@pytest.fixture
def engine(deployment: str) -> str:
    return deployment if deployment in ("postgresql", "valkey") else "sqlite"


@pytest.fixture
def site(deployment: str, url: str, request: pytest.FixtureRequest) -> Iterator[Site]:
    """A site on the real clock. On a manual one, steps share a time, and so have no order."""
    if deployment == "django":
        with django_site(url.partition("?")[0]) as site:
            yield site
        return
    if deployment == "cluster":
        cluster = request.getfixturevalue("cluster")
        cluster.clear()
        url = cluster.url()
    with closing(rota.App(url, codec=Sealed() if deployment == "codec" else None)) as app:
        yield Site(app, Tab(TestClient(rota.web.app(app, authorize=allow_all))))


def test_step_that_is_marked_as_done_is_not_run_again(site: Site) -> None:
    @site.app.task
    def order() -> None:
        job = rota.current_job()
        job.step("reserve", site.do, "reserve")
        receipt = job.step("charge", site.do, "charge")
        job.step("ship", site.do, f"ship with {receipt}")

    result, site.broken = order.enqueue(), {"charge"}
    assert site.work() == ["reserve"]
    site.broken.clear()

    site.open(result).click("Mark as done", step="charge").submit({VALUE: '"receipt-7"'})

    assert site.work() == ["ship with receipt-7"]


def test_running_again_from_a_step_spares_its_parallel_sibling(site: Site) -> None:
    @site.app.task
    def upload() -> None:
        job = rota.current_job()
        job.step("scan", site.do, "scan")
        job.parallel({name: partial(site.do, name) for name in ("thumbnail", "charge")})
        job.step("publish", site.do, "publish")

    result, site.broken = upload.enqueue(), {"publish"}
    assert sorted(site.work()) == ["charge", "scan", "thumbnail"]
    site.broken.clear()

    site.open(result).click("Run again from here", step="thumbnail")
    assert CONFIRM not in site.tab.text
    site.tab.submit()

    assert site.work() == ["thumbnail", "publish"]


def test_running_a_saga_again_past_its_undone_step_needs_a_confirmation(site: Site) -> None:
    @site.app.task
    def book() -> None:
        job = rota.current_job()
        try:
            job.step("room", site.do, "room")
            job.step("charge", site.do, "charge")
        except rota.Fail:
            with job.shield():
                job.step("undo room", site.do, "undo room")
            raise

    result, site.broken = book.enqueue(), {"charge"}
    assert site.work() == ["room", "undo room"]
    site.broken.clear()

    site.open(result).click("Run again from here", step="charge").submit()
    assert "Nothing was changed" in site.tab.text
    assert "undo room" in site.tab.text
    assert site.work() == []

    site.tab.submit(tick=CONFIRM)
    assert site.work() == ["charge"]


def test_signal_reaches_the_waiting_workflow(site: Site) -> None:
    @site.app.task
    def review() -> None:
        job = rota.current_job()
        job.step("draft", site.do, "draft")
        job.step("send", site.do, f"send for {job.receive(APPROVED_BY, timeout=3_600)}")

    result = review.enqueue()
    assert site.work() == ["draft"]

    site.open(result).click("Send signal").submit({VALUE: '"Zoë"'})

    assert site.work() == ["send for Zoë"]


def test_edited_job_is_retried_with_its_new_argument(site: Site) -> None:
    @site.app.task
    def deploy(service: str, version: str) -> None:
        site.do(f"{service} {version!r}")

    result, site.broken = deploy.enqueue("api", "1.9"), {"api '1.9'"}
    assert site.work() == []

    save(site.open(result).click("Edit and retry"), {"version": "1.10"})

    assert site.work() == ["api '1.10'"]


def test_moved_job_runs_once_in_its_new_queue(site: Site) -> None:
    site.app.queue("bulk")

    @site.app.task
    def export(table: str) -> None:
        site.do(f"{table} in {rota.current_job().queue}")

    result = export.enqueue("orders")

    save(site.open(result).click("Edit"), {"Move to queue": "bulk"})

    assert site.work("default") == [], site.tab.text
    assert site.work("bulk") == ["orders in bulk"]


def test_erasing_a_group_stops_only_its_work(site: Site) -> None:
    @site.app.task
    def onboard(tenant: str) -> None:
        job = rota.current_job()
        job.receive(APPROVED_BY, timeout=3_600)
        job.step("welcome", site.do, f"welcome {tenant}")

    @site.app.task(queue="mails")
    def remind(tenant: str) -> None:
        site.do(f"remind {tenant}")

    waiting = {tenant: onboard.using(group=tenant).enqueue(tenant) for tenant in ("acme", "globex")}
    assert site.work() == []
    for tenant, result in waiting.items():
        assert result.send(APPROVED_BY, "ada")
        remind.using(group=tenant).enqueue(tenant)

    site.tab.visit("/jobs?group=acme").click("Erase").submit()

    assert "was deleted" in site.open(waiting["acme"]).text
    site.app.store.resume(group="acme")  # A pause must not be all that holds its jobs back.
    assert sorted(site.work()) == ["remind globex", "welcome globex"]


def test_celery_message_is_refused_with_the_reason(site: Site) -> None:
    queue = site.app.store.queue("celery", codec=JSON)  # Celery does not use the app's codec.
    job_id = queue.enqueue(envelope(), name="shop.charge")

    site.tab.visit(f"/jobs/{job_id}").click("Edit").submit({"Argument (NAME=VALUE)": "card=amex"})

    assert "Nothing was changed" in site.tab.text
    assert "it is a Celery message" in site.tab.text
    assert queue.get_job(job_id).payload == envelope()


def save(tab: Tab, typed: dict[str, str]) -> None:
    """Fill in the edit form, and confirm the plan if it is shown first."""
    if "Nothing has been changed yet" in tab.submit(typed).text:
        tab.submit()
