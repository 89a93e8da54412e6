"""The files in `deploy` match Rota's metrics and CLI. `bash deploy/check` validates them with external tools."""

from __future__ import annotations

import json
import re
import threading
from pathlib import Path
from urllib.request import urlopen

import pytest

import rota
from rota.cli.main import cli
from rota.worker.worker import SHUTDOWN_TIMEOUT
from support.probes import Samples, samples
from support.wait import until

DEPLOY = Path(__file__).resolve().parents[2] / "deploy"
MONITORING = ("alerts.yaml", "alerts.test.yaml", "grafana.json", "keda.yaml", "keda.test.yaml")
DASHBOARD_ONLY = {
    "rota_queue_paused_groups",
    "rota_queue_runnable_jobs",
    "rota_queue_workers",
    "rota_schedule_overdue_seconds",
}


@pytest.fixture(scope="module")
def exported() -> Samples:
    """The Prometheus samples that a worker exports."""
    app = rota.App("memory://")

    @app.task
    def send_receipt(order: int) -> None: ...

    worker = threading.Thread(target=app.run, kwargs={"health": 0})
    worker.start()
    try:
        until(lambda: app.health().state == "working")
        host, port = app.health_address or ("", 0)
        with urlopen(f"http://{host}:{port}/metrics") as response:
            return samples(response.read().decode())
    finally:
        app.stop()
        worker.join()
        app.close()


@pytest.mark.parametrize("file", MONITORING)
def test_metrics_exist(file: str, exported: Samples) -> None:
    text = (DEPLOY / file).read_text(encoding="utf-8").replace('\\"', '"')
    values = {(name, *label) for name, labels in exported for label in labels}
    used = re.findall(r"\b(rota_\w+)(?:\{([^}]*)\})?", text)

    assert {name for name, _ in used} <= {name for name, _ in exported} | DASHBOARD_ONLY
    # Rota defines the values of these two labels. The other labels hold user-defined names.
    for name, matchers in used:
        for label, words in re.findall(r'\b(state|outcome)!?=~?"([^"]*)"', matchers):
            assert {(name, label, word) for word in words.split("|")} <= values


def test_dashboard_has_a_legend_for_each_label() -> None:
    panels = json.loads((DEPLOY / "grafana.json").read_text(encoding="utf-8"))["panels"]

    for target in (target for panel in panels for target in panel["targets"]):
        for label in re.findall(r"{{(\w+)}}", target["legendFormat"]):
            assert re.search(rf"by \([^)]*\b{label}\b", target["expr"]), target


@pytest.mark.parametrize("file", ["alerts.yaml", "grafana.json"])
def test_advice_names_real_commands(file: str) -> None:
    commands = re.findall(r"`rota ([\w-]+)", (DEPLOY / file).read_text(encoding="utf-8"))

    assert commands
    assert set(commands) <= set(cli.commands)


@pytest.mark.parametrize("file", ["compose.yaml", "kubernetes/web.yaml"])
def test_dashboard_loads_the_app_for_its_redact(file: str) -> None:
    (arguments,) = re.findall(r"\[rota, web, (.*)\]", (DEPLOY / file).read_text(encoding="utf-8"))

    assert cli.commands["web"].make_context("web", arguments.split(", ")).obj.app == "shop"


def test_stop_timeouts_exceed_the_grace_period() -> None:
    grace = cli.commands["worker"].make_context("worker", ["shop"]).params["grace"]
    limits = {
        "rota.service": r"^TimeoutStopSec=(\d+)$",
        "compose.yaml": r"^    stop_grace_period: (\d+)s$",
        "kubernetes/workers.yaml": r"^ +terminationGracePeriodSeconds: (\d+)$",
    }

    for file, pattern in limits.items():
        (limit,) = re.findall(pattern, (DEPLOY / file).read_text(encoding="utf-8"), re.MULTILINE)
        assert int(limit) > grace + SHUTDOWN_TIMEOUT, file


def test_the_service_hides_home_directories_without_denying_access() -> None:
    """If it may not look for ~/.postgresql/postgresql.crt, libpq connects without TLS or not at all."""
    unit = (DEPLOY / "rota.service").read_text(encoding="utf-8")

    assert re.findall(r"^ProtectHome=(.*)$", unit, re.MULTILINE) == ["tmpfs"]


def test_compose_services_do_not_build_the_same_tag() -> None:
    compose = (DEPLOY / "compose.yaml").read_text(encoding="utf-8")

    assert re.findall(r"^ +image: (\w+)", compose, re.MULTILINE) == ["postgres"]
