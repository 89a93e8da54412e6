"""``rota run``: run the tasks of an app."""

from __future__ import annotations

import argparse
import logging
import os

from rota.app import App
from rota.cli import values
from rota.cli.apps import load
from rota.cli.exits import FAILED, OK, CommandError
from rota.cli.session import Session
from rota.core.redaction import masked, place_of


def run_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota run``."""
    parser.epilog = """\
The app says how many jobs of a queue run at once, as in `app.queue("default", concurrency=4)`.

  rota run shop
  rota run shop.tasks:app --url sqlite:///shop.db"""
    parser.add_argument("target", metavar="MODULE[:APP]", help="the module, and the name of its app if it has several")
    parser.add_argument(
        "--grace", type=values.duration, default=25, metavar="TIME", help="when stopped, wait this long (default 25)"
    )
    parser.add_argument("--worker", metavar="ID", help="the worker id; default: host, process and a random part")
    parser.add_argument("--health", metavar="[HOST:]PORT", help="serve /healthz, /readyz and /metrics over HTTP")
    parser.add_argument("-q", "--quiet", action="store_true", help="log only problems")
    parser.add_argument("-v", "--verbose", action="store_true", help="log in detail")


def run(arguments: argparse.Namespace, session: Session) -> int:
    """Run tasks until a signal stops the worker."""
    app = load(arguments.target)
    if app.stopped_by:
        # The module ran the app itself when it was imported, and the signal was meant for that run.
        return exit_code(app)
    is_named = arguments.url or arguments.app
    if is_named:
        app.bind(session.url)
    url = app._registry.binding.address[0]
    is_default = is_named or place_of(url) == place_of(session.url)
    if not is_default and os.environ.get("ROTA_URL"):
        session.note(
            f"warning: working on {masked(url)}, which {arguments.target} names, and not on ROTA_URL, which is "
            f"{session.shown_url}: rota.App() without a URL uses ROTA_URL"
        )
    elif not arguments.quiet:
        advice = "" if is_default else f"; other commands need --app {arguments.target}"
        if url.startswith("memory:"):
            advice = ", which only this process can use: jobs of other programs do not get here"
        elif url.startswith("sqlite:") and not os.path.exists(place_of(url)):
            # In another directory, a worker would wait for ever for the jobs of the program.
            advice += f"; {place_of(url)} is new, so no program has stored jobs there yet"
        session.note(f"working on {masked(url)}{advice}")
    set_up_logging(verbose=arguments.verbose, quiet=arguments.quiet)
    try:
        app.run(health=arguments.health, grace=arguments.grace, worker_id=arguments.worker)
    except (RuntimeError, TypeError, OSError) as error:
        # There are no tasks or one has wrong parameters, a process cannot start, or the port of --health is taken.
        raise CommandError(FAILED, str(error)) from error
    finally:
        app.close()
    return exit_code(app)


def exit_code(app: App) -> int:
    """Return 0 for a clean stop, and 128 and the number of the signal after a second one."""
    return OK if len(app.stopped_by) < 2 else 128 + app.stopped_by[-1]


def set_up_logging(*, verbose: bool, quiet: bool) -> None:
    """Log to stderr, unless the application has set up logging itself."""
    level = logging.DEBUG if verbose else logging.WARNING if quiet else logging.INFO
    if not logging.getLogger("rota").hasHandlers():
        logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(name)s: %(message)s")
        logging.getLogger("rota").setLevel(level)
    elif verbose:
        logging.getLogger("rota").setLevel(level)
