"""Tasks of a `rota.App` that use Django's models."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

import rota
from support.cli import Shell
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


@pytest.mark.long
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


@pytest.mark.long
@pytest.mark.parametrize("settings", ["", "settings", "elsewhere.settings"])
def test_missing_django_settings_do_not_break_other_apps(tmp_path: Path, settings: str) -> None:
    (tmp_path / "plain.py").write_text("import rota\napp = rota.App()")
    subprocess.run(
        [sys.executable, "-c", "from rota.cli.apps import load_app; load_app('plain')"],
        cwd=tmp_path,
        env=os.environ | {"DJANGO_SETTINGS_MODULE": settings},
        check=True,
    )


@pytest.mark.long
def test_discovery_skips_the_optional_celery_tasks_of_other_applications(tmp_path: Path) -> None:
    write_files(tmp_path, {"plugin/tasks.py": "from celery import shared_task"})
    script = """
import sys, django, django.conf
sys.modules["celery"], sys.stderr = None, sys.stdout
django.conf.settings.configure(INSTALLED_APPS=["rota.contrib.django", "plugin"])
django.setup()
from rota.contrib.django import app
app.import_tasks()
"""
    assert "Skipping plugin.tasks" in run_python(tmp_path, "-c", script)


LAZY_PROJECT = {
    "settings.py": """
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}
INSTALLED_APPS = ["rota.contrib.django", "shop"]
TASKS = {"default": {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": {"modules": ["emails"]}}}
""",
    "emails.py": "print('emails')",
    "shop/tasks.py": """
from django.db import connection
from rota.contrib.django import app

connection.cursor().execute("SELECT 1")
app.on_enqueue(lambda spec: print("hook"))
print("tasks")
""",
    "main.py": """
import asyncio, os, sys, django
from contextlib import suppress
from django.core.management import call_command

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()
call_command("migrate", verbosity=0, skip_checks=False)

from rota.contrib.django import app, framework

@app.task
def ping() -> None: ...

print("started")
with suppress(framework.TaskResultDoesNotExist):
    eval(sys.argv[1])
""",
}


@pytest.mark.parametrize(
    ("first_use", "expected"),
    [
        ("ping.enqueue()", ["hook"]),
        pytest.param("asyncio.run(ping.aenqueue())", ["hook"], marks=pytest.mark.long),
        pytest.param("app.by_name('ping')", [], marks=pytest.mark.long),
        pytest.param("framework.task_backends['default'].get_result('1')", [], marks=pytest.mark.long),
        pytest.param("app.run(burst=True)", [], marks=pytest.mark.long),
    ],
)
def test_tasks_are_discovered_on_first_use(tmp_path: Path, first_use: str, expected: list[str]) -> None:
    write_files(tmp_path, LAZY_PROJECT)
    assert run_python(tmp_path, "main.py", first_use).split() == ["started", "tasks", "emails", *expected]


def test_rota_enqueue_warns_of_an_unknown_task_despite_djangos_handlers(tmp_path: Path) -> None:
    files = {
        "settings.py": SETTINGS + 'TASKS = {"default": {"BACKEND": "rota.contrib.django.RotaBackend"}}',
        "shop/tasks.py": "from rota.contrib.django import get_app\napp = get_app()",
    }
    write_files(tmp_path, files)
    with closing(Shell(tmp_path)) as shell:
        shell.open().close()
        shell.env["DJANGO_SETTINGS_MODULE"] = "settings"
        result = shell.run("enqueue", "default", "{}", "--name", "chrage", "--app", "shop.tasks")

    assert result.code == 0
    assert "found no @app.task 'chrage'" in result.err
