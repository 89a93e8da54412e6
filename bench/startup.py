"""The time from a program's start to its exit, if all that it does is to enqueue one job."""

import os
import subprocess
import sys
import tempfile
from functools import partial

import rota
from bench import timing
from bench.servers import Server
from bench.workloads import Samples

PROGRAMS = {
    "Rota": "import rota; rota.App(url).task(work).enqueue()",
    "Celery": "import celery; celery.Celery(broker=url).task(work, ignore_result=True).delay()",
    "Dramatiq": "import dramatiq.brokers.redis as redis, dramatiq; dramatiq.set_broker(redis.RedisBroker(url=url));"
    " dramatiq.actor(work).send()",
    "huey": "import huey; huey.SqliteHuey(filename=url.removeprefix('sqlite:///') + '-huey.db').task()(work)()",
}
PEERS = {"Redis": ["Celery", "Dramatiq"], "PostgreSQL": [], "SQLite": ["huey"]}


def run_program(library: str, url: str, bytecode_cache: str) -> None:
    code = f"url = {url!r}\ndef work(): ...\n{PROGRAMS[library]}"
    env = os.environ | {"PYTHONDONTWRITEBYTECODE": "", "PYTHONPYCACHEPREFIX": bytecode_cache}
    subprocess.run([sys.executable, "-c", code], env=env, check=True)


def milliseconds(database: str, server: Server) -> Samples:
    """Start each library's program in turn, with cached bytecode."""
    url = server.reset()
    rota.open(url, migrate=True).close()
    with tempfile.TemporaryDirectory() as cache:
        programs = {name: partial(run_program, name, url, cache) for name in ("Rota", *PEERS[database])}
        for program in programs.values():
            program()
        rates = timing.take_turns({name: partial(timing.block_rate, program) for name, program in programs.items()})
    for name, rate in rates.items():
        yield name, {"startup": 1000 / rate}
