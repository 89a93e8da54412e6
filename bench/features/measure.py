"""Defining and measuring cases.

A case prepares a store, and then yields the work to measure, with the number of items that it handles. If some work
cannot be repeated, the whole case is run again, with a new app on the same store.
"""

import logging
import os
import subprocess
import sys
import time
import urllib.request
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import NamedTuple

import rota
from bench import timing
from bench.processes import cpu_seconds, spawn
from bench.servers import Server
from bench.workloads import Samples

SCALES = (1, 10)
PREFIX = "feature: "


class Work(NamedTuple):
    title: str
    run: Callable[[], object]
    items: int
    can_repeat: bool = True


Case = Callable[[rota.App, str, int], Iterator[Work]]
CASES: dict[Case, int] = {}


def case(size: int) -> Callable[[Case], Case]:
    def register(function: Case) -> Case:
        CASES[function] = size
        return function

    return register


def once(title: str, run: Callable[[], object], items: int) -> Work:
    return Work(title, run, items, can_repeat=False)


def drain(title: str, app: rota.App, items: int, **options: object) -> Work:
    return once(title, partial(app.run, signals=False, **options or {"burst": True}), items)


def command(url: str, *arguments: object) -> None:
    subprocess.run([sys.executable, "-m", "rota", *map(str, arguments), "--url", url], capture_output=True, check=True)


@contextmanager
def dashboard(url: str) -> Iterator[Callable[[str], bytes]]:
    """Yield a function that gets a page from `rota web`."""
    arguments = [sys.executable, "-u", "-m", "rota", "web", "--url", url, "--port", "0"]
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPCookieProcessor())
    with spawn(arguments, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as server:
        sign_in = next(line.strip() for line in server.stdout if line.startswith("http://127.0.0.1:"))
        opener.open(sign_in).read()
        yield lambda path: opener.open(sign_in.partition("/?")[0] + path).read()


def nothing(value: object = None) -> None: ...


async def anothing(value: object = None) -> None: ...


def cost_per_item(run_case: Case, server: Server) -> Samples:
    """Measure the CPU microseconds of this process and its children, which include the server."""
    logging.disable(logging.WARNING)
    for scale in SCALES:
        url, cpu, items, seconds = server.reset(), Counter(), Counter(), Counter()
        rota.open(url, migrate=True).close()
        while not seconds or min(seconds.values()) < timing.SECONDS:
            with closing(rota.App(url)) as app:
                app.store.now()
                for work in run_case(app, url, CASES[run_case] * scale):
                    runs, used, elapsed = _measure(work, timing.SECONDS - seconds[work.title])
                    cpu[work.title] += used
                    items[work.title] += runs * work.items
                    seconds[work.title] += elapsed
        for title, used in cpu.items():
            yield "Rota", {f"{PREFIX}{title}|{CASES[run_case]}|{scale}": used / items[title] * 1e6}


def _measure(work: Work, seconds: float) -> tuple[int, float, float]:
    """Return the number of runs, and their CPU time and duration."""
    if work.can_repeat:
        work.run()  # Warm up imports, schemas and query plans.
    runs, before, started = 0, cpu_seconds(os.getpid()), time.monotonic()
    while not runs or (work.can_repeat and time.monotonic() - started < seconds):
        work.run()
        runs += 1
    elapsed = time.monotonic() - started
    return runs, cpu_seconds(os.getpid()) - before, elapsed
