"""Tasks of a `rota.App` that use Django's models."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

import rota
from support.scripts import run_python, write_files
from support.wait import WAIT_TIMEOUT, until

SETTINGS = """
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "rota.db"}}
INSTALLED_APPS = ["shop"]
"""
MODELS = """
from django.db import models

class Order(models.Model):
    pass
"""
TASKS = """
import rota
from shop.models import Order

app = rota.App()

@app.task
def in_thread() -> str:
    return str(Order._meta)

@app.task(processes=True)
def in_process() -> str:
    return str(Order._meta)
"""


def test_the_cli_sets_up_django_for_a_plain_app(tmp_path: Path) -> None:
    shop = tmp_path / "shop"
    shop.mkdir()
    (tmp_path / "settings.py").write_text(SETTINGS)
    (shop / "models.py").write_text(MODELS)
    (shop / "tasks.py").write_text(TASKS)
    env = {name: value for name, value in os.environ.items() if not name.startswith("ROTA_")}

    with rota.open(f"sqlite:///{tmp_path / 'rota.db'}") as store:
        queue = store.queue("default", keep_done=60)
        ids = [queue.enqueue({}, name=name) for name in ("in_thread", "in_process")]
        worker = subprocess.Popen(
            [sys.executable, "-m", "rota", "worker", "shop.tasks", "--quiet"],
            cwd=tmp_path,
            env=env | {"DJANGO_SETTINGS_MODULE": "settings"},
        )
        try:
            until(lambda: worker.poll() is not None or queue.stats().done == 2)
            assert [queue.result(id) for id in ids] == ["shop.order"] * 2
        finally:
            worker.terminate()
            worker.wait(WAIT_TIMEOUT)


@pytest.mark.parametrize("settings", ["", "settings", "elsewhere.settings"])
def test_missing_django_settings_do_not_break_other_apps(tmp_path: Path, settings: str) -> None:
    (tmp_path / "plain.py").write_text("import rota\napp = rota.App()")
    subprocess.run(
        [sys.executable, "-c", "from rota.cli.apps import load_app; load_app('plain')"],
        cwd=tmp_path,
        env=os.environ | {"DJANGO_SETTINGS_MODULE": settings},
        check=True,
    )


def test_discovery_skips_the_optional_celery_tasks_of_other_applications(tmp_path: Path) -> None:
    write_files(tmp_path, {"plugin/tasks.py": "from celery import shared_task"})
    script = """
import sys, django, django.conf
sys.modules["celery"], sys.stderr = None, sys.stdout
django.conf.settings.configure(INSTALLED_APPS=["rota.contrib.django", "plugin"])
django.setup()
"""
    assert "Skipping plugin.tasks" in run_python(tmp_path, "-c", script)
