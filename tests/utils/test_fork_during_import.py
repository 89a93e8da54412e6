"""A fork beside a thread whose first call is still importing modules."""

import sys
from pathlib import Path

import pytest

from support.scripts import run_python, write_files

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="needs fork")

# A thread stalls inside the import of the module, until the main thread is about to fork.
PROGRAM = """
import rota
import asyncio, logging, os, signal, sys, threading, time, warnings

url, module, code = sys.argv[1:]
warnings.simplefilter("ignore")  # Python warns about any fork beside threads.
is_importing = threading.Event()

def stall(event, args):
    if event == "exec" and args[0].co_filename.endswith(module) and not is_importing.is_set():
        is_importing.set()
        time.sleep(0.2)
        logging.getLogger("imported")  # As many modules do. It needs a lock that a fork takes too.

def tasks():
    app = rota.App(url)

    @app.task(name="ping")
    def ping(number: int) -> None: ...

    return app, ping

def call():
    exec(code, globals() | dict(zip(("app", "ping"), tasks())) if "ping" in code else globals())

sys.addaudithook(stall)
thread = threading.Thread(target=call)
thread.start()
assert is_importing.wait(30), "the call does not import this module"
if not (child := os.fork()):
    signal.alarm(15)
    call()
    os._exit(0)
thread.join()
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


def fork_during(directory: Path, url: str, module: str, code: str) -> str:
    write_files(directory, {"program.py": PROGRAM})
    return run_python(directory, "program.py", url, module, code)


@pytest.mark.parametrize(
    ("module", "code"),
    [
        ("rota/client/connect.py", "rota.open(url).queue().enqueue(1)"),
        ("rota/tasks/signature.py", "ping.enqueue(1)"),
        *[
            pytest.param(*case, marks=pytest.mark.long)
            for case in [
                ("rota/app.py", "ping.enqueue(1)"),
                ("rota/client/connect.py", "ping.enqueue(1)"),
                ("rota/engines/sqlite/engine.py", "ping.enqueue(1)"),
                ("rota/client/_async/following.py", "asyncio.run(ping.enqueue(1).acancel())"),
                ("rota/tasks/workflows/values.py", "ping.enqueue(1).send(rota.Signal('go', int), 1)"),
                ("cronsim/cronsim.py", "app.store.schedules.put('nightly', '@daily', ping.item(1))"),
            ]
        ],
    ],
)
def test_the_child_can_make_the_same_call(tmp_path: Path, module: str, code: str) -> None:
    assert fork_during(tmp_path, "sqlite:///jobs.db", module, code) == "0\n"


@pytest.mark.long
@pytest.mark.parametrize(("engine", "module"), [("postgresql", "psycopg/connection.py"), ("valkey", "redis/client.py")])
def test_the_child_can_use_the_same_driver(tmp_path: Path, engine: str, url: str, module: str) -> None:
    assert fork_during(tmp_path, url, module, "ping.enqueue(1)") == "0\n"
