"""A project's own test runs and migrations, in real processes."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

import rota
from support.scripts import run_python, write_files

PROJECT = {
    "settings.py": """
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "rota.contrib.django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "real.db", "TEST": {"NAME": "test.db"}}}
""",
    "shop/__init__.py": "",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_backfill.py": """
from django.db import migrations
from shop.tasks import note

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda apps, editor: note.delay("backfill"))]
""",
    "shop/tasks.py": """
from django.contrib.auth.models import Group
from rota.contrib.django import app

notes = []

@app.task
def note(text: str) -> None:
    notes.append(text)

@app.task(processes=True)
def create(name: str) -> None:
    Group.objects.create(name=name)
""",
    "checks.py": """
from contextlib import suppress
from django.contrib.auth.models import Group
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase
from django.utils.translation import gettext_lazy
from rota.contrib.django import app
from shop.tasks import create, note, notes

class WithoutDatabase(SimpleTestCase):
    def test_enqueue(self):
        note.delay(gettext_lazy("unit"))
        assert app.drain() == 1

class Visibility:
    def setUp(self):
        notes.clear()
        self.jobs = self.enterContext(app.testing(eager=True, raises=True))

    def test_jobs_follow_the_outermost_block(self):
        keyed = note.using(unique_key="key")
        with suppress(KeyError), transaction.atomic():
            keyed.enqueue("rolled back")
            raise KeyError
        with transaction.atomic():
            with transaction.atomic():
                first = keyed.enqueue("kept")
            assert keyed.enqueue("duplicate").id == first.id
            with transaction.atomic():
                note.delay("undone")
                note.delay("undone")
                transaction.set_rollback(True)
            assert self.jobs.records() == notes == []
        assert notes == ["kept"]

    def test_the_connection_stays_open(self):
        connection.ensure_connection()
        driver = connection.connection
        create.delay("eager")
        create.apply(["applied"])
        assert connection.connection is driver
        assert Group.objects.count() == 2

class InTestCase(Visibility, TestCase): ...

class InTransactionTestCase(Visibility, TransactionTestCase): ...

class WithWorker(TransactionTestCase):
    def test_child_process(self):
        create.delay("child")
        app.run(burst=True)
        assert Group.objects.count() == 1
""",
}


@pytest.mark.long
def test_tests_behave_like_production_and_leave_the_real_database_alone(tmp_path: Path) -> None:
    write_files(tmp_path, PROJECT)
    run_python(tmp_path, "-m", "django", "migrate", "--settings", "settings")

    for labels in (["WithoutDatabase"], ["InTestCase", "InTransactionTestCase", "WithWorker"]):
        run_python(tmp_path, "-m", "django", "test", "--settings", "settings", *(f"checks.{name}" for name in labels))

    with rota.open(f"sqlite:///{tmp_path}/real.db") as store:
        assert [job.payload for job in store.queue("default").jobs()] == [{"text": "backfill"}]
    with closing(sqlite3.connect(tmp_path / "real.db")) as database:
        assert database.execute("SELECT count(*) FROM auth_group").fetchone() == (0,)


def test_importing_the_app_in_the_projects_init_works_or_explains_itself(tmp_path: Path) -> None:
    files = {
        "site_/__init__.py": "from rota.contrib.django import app",
        "site_/settings.py": 'INSTALLED_APPS = ["rota.contrib.django"]\n'
        'TASKS = {"default": {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": {"processes": True}}}',
    }
    write_files(tmp_path, files)

    assert "no issues" in run_python(tmp_path, "-m", "django", "check", "--settings", "site_.settings")
    with pytest.raises(AssertionError, match=r"needs no import in the project's __init__\.py"):
        run_python(tmp_path, "-c", "import site_")
