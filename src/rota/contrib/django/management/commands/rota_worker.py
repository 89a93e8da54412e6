"""The `manage.py rota_worker` command."""

from __future__ import annotations

import sys
import threading
from argparse import ArgumentParser
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import BaseCommand, CommandError
from django.utils import autoreload

from rota.cli.apps import (
    announce_store,
    exit_at_deadline,
    limit_exit_time,
    registry,
    showing_resource_tracebacks,
    warn_if_variable_is_ignored,
    worker_exit_code,
)
from rota.cli.logs import configure_logging
from rota.client.urls import StoreUrl
from rota.contrib.django.application import get_app
from rota.contrib.django.config import rota_aliases
from rota.contrib.django.framework import task_backends
from rota.contrib.django.testing import is_test_run
from rota.errors import RotaError
from rota.testing.workers import check_store

_RUN_OPTIONS = ("queues", "concurrency", "burst", "max_jobs", "max_memory", "grace", "health", "worker_id")


class Command(BaseCommand):
    """Runs the project's worker, with the options of `rota worker`."""

    help = "Run a worker for the project's Rota tasks, django.tasks tasks and schedules."
    _owns_process = False

    def add_arguments(self, parser: ArgumentParser) -> None:
        """Declare the worker's options."""
        add = parser.add_argument
        add("--backend", metavar="ALIAS", help="The entry in TASKS to use, if several are Rota backends.")
        add("--url", help="Use this store instead of the one in the settings.")
        add("--queue", action="append", dest="queues", metavar="NAME", help="Serve only this queue. Repeatable.")
        add("--concurrency", type=int, metavar="N", help="Number of jobs to run at once in each queue.")
        add("--burst", action="store_true", help="Exit when no job is ready.")
        add("--reload", action="store_true", help="Restart when a Python file changes. For development.")
        add("--max-jobs", type=int, metavar="N", help="Recycle after this many jobs.")
        add("--max-memory", metavar="SIZE", help="Recycle when memory use exceeds this size, such as 500MB.")
        add("--grace", type=float, default=25, metavar="SECONDS", help="Graceful shutdown timeout (default: 25).")
        add("--worker", dest="worker_id", metavar="ID", help="A unique worker ID (default: generated).")
        add("--health", metavar="[HOST:]PORT", help="Serve /healthz, /readyz and /metrics.")
        add("-q", "--quiet", action="store_true", help="Log only warnings and errors.")

    def run_from_argv(self, argv: list[str]) -> None:
        """Run from the command line, and exit even if a task has left a thread running."""
        self._owns_process = True
        try:
            super().run_from_argv(argv)
        except SystemExit as error:
            limit_exit_time(error.code if isinstance(error.code, int) else 1)
            raise
        limit_exit_time(0)

    def handle(self, *args: Any, **options: Any) -> None:
        """Run the worker until it is stopped."""
        configure_logging(verbose=options["verbosity"] > 1, quiet=options["quiet"] or options["verbosity"] == 0)
        if not options["reload"]:
            self._run(options)
        elif options["burst"]:
            raise CommandError("--reload keeps the worker running, so it cannot be combined with --burst")
        else:
            self._run_with_reloader(options)

    def _run_with_reloader(self, options: dict[str, Any]) -> None:
        """Run the worker under runserver's reloader, which starts it in a daemon thread and exits on a change."""
        running = threading.Lock()

        def run() -> None:
            with running:
                self._run(options)

        try:
            autoreload.run_with_reloader(run)
        finally:
            if running.locked():
                get_app(options["backend"]).stop()
                running.acquire()

    def _run(self, options: dict[str, Any]) -> None:
        try:
            app = get_app(options["backend"])
            if not task_backends[app.alias].queues:
                # An empty QUEUES setting allows any queue name.
                app.serve_django_tasks(options["queues"] or ())
            if options["url"] is not None:
                app.bind(options["url"])
            if not is_test_run():  # A test gets its own store on purpose.
                if options["url"] is None:
                    check_store(registry(app).binding)
                    if len(rota_aliases()) == 1:  # Otherwise the variable may be meant for another backend.
                        warn_if_variable_is_ignored(app, StoreUrl(None), "Django")
                announce_store(app, quiet=options["quiet"] or options["verbosity"] == 0)
            if self._owns_process and not options["reload"]:
                # Import first, because `exit_at_deadline` starts a thread. A module that calls gevent's `patch_all`
                # would then fail with an obscure lock error, instead of the worker's own message.
                registry(app).import_modules()
                exit_at_deadline(app)
            with showing_resource_tracebacks(app, ImproperlyConfigured):
                app.run(**{name: options[name] for name in _RUN_OPTIONS})
        except (ImproperlyConfigured, RotaError, RuntimeError, TypeError, ValueError, OSError) as error:
            raise CommandError("\n".join([str(error), *getattr(error, "__notes__", ())])) from error
        if exit_code := worker_exit_code(app):
            sys.exit(exit_code)
