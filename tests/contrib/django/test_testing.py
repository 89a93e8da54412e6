"""A project's own test runs and migrations, in real processes."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import rota
from support.scripts import run_python, write_files

PROJECT = {
    "settings.py": """
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.auth", "rota.contrib.django", "shop"]
""",
    "shop/__init__.py": "",
    "shop/migrations/__init__.py": "",
    "shop/migrations/0001_backfill.py": """
from django.db import migrations
from shop.tasks import note

class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda apps, editor: note.enqueue("backfill"))]
""",
    "shop/tasks.py": """
import functools
import rota
from asgiref.sync import sync_to_async
from django.contrib.auth.models import Group
from rota.contrib.django import app

notes = []

@app.task
def note(text: str) -> None:
    notes.append(text)

@app.task(processes=True)
def create(name: str) -> None:
    Group.objects.create(name=name)

async def count() -> int:
    return await Group.objects.acount()

decorated_count = app.task(functools.wraps(count)(lambda: count()))

@app.task
def create_atomically(name: str) -> None:
    Group.objects.get_or_create(name=name, id=0)

@app.task
def flow() -> None:
    rota.current_job().step("note", notes.append, "step")

@app.task
async def async_flow() -> None:
    await Group.objects.acount()
    await sync_to_async(rota.current_job().step)("note", notes.append, "step")
""",
    "checks.py": """
from contextlib import suppress
from django.contrib.auth.models import Group
from django.db import IntegrityError, connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase
from django.utils.translation import gettext_lazy
from rota.contrib.django import app
from shop.tasks import async_flow, create, create_atomically, decorated_count, flow, note, notes

class WithoutDatabase(SimpleTestCase):
    def test_enqueue(self):
        note.enqueue(gettext_lazy("unit"))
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
                note.enqueue("undone")
                note.enqueue("undone")
                transaction.set_rollback(True)
            assert self.jobs.records() == notes == []
        assert notes == ["kept"]

    def test_steps_run_inside_the_tests_transaction(self):
        flow.enqueue()
        assert notes == ["step"]

    def test_the_connection_stays_open(self):
        connection.ensure_connection()
        driver = connection.connection
        create.enqueue("eager")
        assert connection.connection is driver
        assert Group.objects.count() == 1

class InTestCase(Visibility, TestCase):
    def test_a_database_error_in_a_task_leaves_the_test_usable(self):
        Group.objects.create(name="taken")
        with self.assertRaises(IntegrityError), transaction.atomic():
            create_atomically.enqueue("taken")
        assert Group.objects.count() == 1

class InTransactionTestCase(Visibility, TransactionTestCase): ...

class InAsyncTestCase(TestCase):
    async def test_steps_run_in_the_tests_thread(self):
        notes.clear()
        with app.testing(eager=True):
            async_flow.enqueue()
        assert notes == ["step"]

    async def test_the_connection_stays_open(self):
        await Group.objects.acreate(name="own")
        with app.testing(eager=True, raises=True):
            decorated_count.enqueue()
        assert await Group.objects.acount() == 1

class WithWorker(TransactionTestCase):
    def test_child_process(self):
        create.enqueue("child")
        app.run(burst=True)
        assert Group.objects.count() == 1
""",
}


@pytest.fixture(params=["sqlite", "postgresql"])
def url(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    """The URL of a new database."""
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/real.db"
        return
    server = request.getfixturevalue("postgres_server")
    name = server.create_database()
    yield server.dsn(name)
    server.drop_database(name)


@pytest.mark.long
def test_tests_behave_like_production_and_leave_the_real_database_alone(tmp_path: Path, url: str) -> None:
    real = urlsplit(url)
    database: dict[str, object] = {"NAME": real.path[1:], "TEST": {"NAME": "test.db"}}
    if real.scheme == "postgresql":
        database = {"NAME": real.path[1:], "HOST": real.hostname, "PORT": real.port, "USER": real.username}
    database["ENGINE"] = f"django.db.backends.{real.scheme.replace('sqlite', 'sqlite3')}"
    write_files(tmp_path, PROJECT | {"settings.py": f"{PROJECT['settings.py']}DATABASES = {{'default': {database}}}"})
    run_python(tmp_path, "-m", "django", "migrate", "--settings", "settings")

    for labels in (["WithoutDatabase"], ["InTestCase", "InAsyncTestCase", "InTransactionTestCase", "WithWorker"]):
        run_python(tmp_path, "-m", "django", "test", "--settings", "settings", *(f"checks.{name}" for name in labels))

    with rota.open(url) as store:
        assert [job.payload for job in store.queue("default").jobs()] == [{"text": "backfill"}]
    check = "from django.contrib.auth.models import Group; assert not Group.objects.exists()"
    run_python(tmp_path, "-m", "django", "shell", "--settings", "settings", "-c", check)


@pytest.mark.long
def test_importing_the_app_in_the_projects_init_works_or_explains_itself(tmp_path: Path) -> None:
    files = {
        "site_/__init__.py": "from rota.contrib.django import app",
        "site_/settings.py": 'INSTALLED_APPS = ["rota.contrib.django"]\n'
        'DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}\n'
        'SILENCED_SYSTEM_CHECKS = ["rota.W002"]\n'
        'TASKS = {"default": {"BACKEND": "rota.contrib.django.RotaBackend", "OPTIONS": {"processes": True}}}',
    }
    write_files(tmp_path, files)

    assert "no issues" in run_python(tmp_path, "-m", "django", "check", "--settings", "site_.settings")
    with pytest.raises(AssertionError, match=r"set it, as in .* needs no import in the project's __init__\.py"):
        run_python(tmp_path, "-c", "import site_")


SQLITE_PROJECT = {
    "settings.py": """
import multiprocessing

# With any other start method, Django's processes copy their clones into memory, so Rota would never open the files.
multiprocessing.set_start_method("fork", force=True)
# Rota comes first, so that permissions are created after its signal handlers have run.
INSTALLED_APPS = ["rota.contrib.django", "django.contrib.contenttypes", "django.contrib.auth", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db", "TEST": {"NAME": "test.db"}}}
""",
    "shop/__init__.py": "",
    "shop/tasks.py": PROJECT["shop/tasks.py"],
    "checks.py": """
from django.contrib.auth.models import Group, Permission
from django.test import TestCase, TransactionTestCase
from rota.contrib.django import app
from shop.tasks import note

class Permissions(TestCase):
    def test_exist(self):
        assert Permission.objects.exists() and not Group.objects.exists()
        note.enqueue("rolled back")

class Iterator(TransactionTestCase):
    def test_loop_that_enqueues_and_saves(self):
        Group.objects.bulk_create(Group(name=name) for name in "abcde")
        for group in Group.objects.iterator(chunk_size=2):
            note.enqueue(group.name)
            group.save()
        assert app.drain() == 5
""",
}


EARLY_QUERY = """
import django
from django.conf import settings
from django.db import connection
settings.configure(INSTALLED_APPS=["rota.contrib.django"], TASKS={tasks},
    DATABASES={{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "site.db"}}}})
connection.ensure_connection()
django.setup()
print(connection.features.can_use_chunked_reads)
"""


@pytest.mark.long
def test_a_connection_from_before_setup_is_adapted_unless_tasks_is_invalid(tmp_path: Path) -> None:
    for backend, is_chunked in ("rota.contrib.django.RotaBackend", False), ("missing.Backend", True):
        program = EARLY_QUERY.format(tasks={"default": {"BACKEND": backend}})
        assert run_python(tmp_path, "-c", program).strip() == str(is_chunked)


@pytest.mark.long
def test_iterators_and_repeated_parallel_test_runs_work_on_sqlite(tmp_path: Path) -> None:
    write_files(tmp_path, SQLITE_PROJECT)

    for options in ([], ["--keepdb"], []):
        arguments = ["test", "checks", "--parallel", "2", "--noinput", "--settings", "settings", *options]
        run_python(tmp_path, "-m", "django", *arguments)
