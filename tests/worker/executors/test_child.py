"""Inside a child process: timeouts, terminals and logging."""

from __future__ import annotations

import os
import pty
from collections import Counter
from pathlib import Path

import pytest

from support.scripts import run_python, write_files
from support.workers import (
    run_script,
)

TIMEOUT_APP = """
import time
import rota

app = rota.App("memory://")
app.on_dead(lambda job, error: print(repr(error)))

@app.task(processes=True, timeout=1, max_attempts=1)
def work(is_stubborn: bool) -> None:
    try:
        time.sleep(600)
    except Exception:
        print("swallowed")
    finally:
        print("cleaned up", rota.current_job().is_lost, flush=True)
        time.sleep(600 * is_stubborn)

if __name__ == "__main__":
    app.enqueue_many([work.item(False), work.item(True)])
    app.run(burst=True, concurrency=1)
"""


@pytest.mark.long
def test_timeout_runs_finally_blocks_before_the_kill(tmp_path: Path) -> None:
    """Contract: K4."""
    result = run_script(tmp_path, TIMEOUT_APP)
    expected = {"cleaned up True": 2, "TimeoutError('timed out after 1 s')": 2}
    assert Counter(result.stdout.splitlines()) == expected, result.stderr


TERMINAL_APP = """
import os, subprocess, sys
import rota

app = rota.App("memory://")

@app.task(processes=True)
def transcode() -> int:
    # Like ffmpeg, this configures the terminal and reads from it.
    return subprocess.run("stty -echo; cat", shell=True, capture_output=True).returncode

if __name__ == "__main__":
    os.setsid()
    os.dup2(os.open(sys.argv[1], os.O_RDWR), 0)
    result = transcode.enqueue()
    app.run(burst=True)
    print(result.get(wait=0))
"""


@pytest.mark.long
def test_subprocess_is_not_suspended_by_the_workers_terminal(tmp_path: Path) -> None:
    controller, terminal = pty.openpty()
    with open(controller), open(terminal):
        result = run_script(tmp_path, TERMINAL_APP, os.ttyname(terminal))
    assert result.stdout == "0\n", result.stderr


LOGGING_APP = """
import atexit, logging, logging.config, logging.handlers, queue, sys, threading
import rota
import rota.worker.observability.logs

app, style, when = rota.App("memory://"), sys.argv[1], sys.argv[2]

def configure():
    if style == "basic":
        logging.basicConfig(level=logging.INFO, filename="log")
    elif style == "dict":
        handlers = {"file": {"class": "logging.handlers.RotatingFileHandler", "filename": "log"}}
        logging.config.dictConfig({"version": 1, "handlers": handlers, "root": {"level": "INFO", "handlers": ["file"]}})
    else:
        records = queue.Queue()
        logging.basicConfig(level=logging.INFO, handlers=[logging.handlers.QueueHandler(records)])
        if __name__ == "__main__":
            listener = logging.handlers.QueueListener(records, logging.FileHandler("log"))
            listener.start()
            atexit.register(listener.stop)

@app.resource
def resource():
    if when == "resource":
        configure()
    yield
    logging.info("closed in %s", __name__)

@app.task(processes=True, max_attempts=1)
def work() -> None:
    logging.debug("hidden")
    logging.getLogger("shop").info("hello %s", "world", extra={"unpicklable": threading.Lock()})
    raise KeyError("missing")

if when == "import":
    configure()
if __name__ == "__main__":
    if when == "main":
        configure()
    work.enqueue()
    app.run(burst=True)
"""


@pytest.mark.parametrize(
    ("style", "when"),
    [
        ("basic", "import"),
        pytest.param("basic", "main", marks=pytest.mark.long),
        pytest.param("dict", "import", marks=pytest.mark.long),
        pytest.param("dict", "resource", marks=pytest.mark.long),
        pytest.param("queue", "import", marks=pytest.mark.long),
    ],
)
def test_each_log_record_arrives_exactly_once(tmp_path: Path, style: str, when: str) -> None:
    assert run_script(tmp_path, LOGGING_APP, style, when).stderr == ""
    log = (tmp_path / "log").read_text()
    expected = {
        "hello world": 1,
        "closed in __mp_main__": 1,
        "job_dead": 1,
        'raise KeyError("missing")': 1,
        "hidden": 0,
    }
    assert {text: log.count(text) for text in expected} == expected


SHOP = """
import contextvars, logging, logging.config, logging.handlers, multiprocessing
import rota

app, request = rota.App("memory://"), contextvars.ContextVar("request", default="none")

@app.task(processes=True)
def work() -> None:
    request.set("request-7")
    try:
        raise KeyError("missing")
    except KeyError:
        logging.exception("handled")
"""
RUN_SHOP = """
if __name__ == "__main__":
    import shop
    shop.work.enqueue()
    shop.app.run(burst=True)
"""
CUSTOM_HANDLER = """
class Formatter(logging.Formatter):
    def format(self, record):
        return f"{record.request} {record.exc_info and self.formatException(record.exc_info)}"

handler = logging.handlers.RotatingFileHandler("log")
handler.setFormatter(Formatter())
handler.addFilter(lambda record: setattr(record, "request", request.get()) or True)
logging.root.addHandler(handler)
"""
TRUNCATED = """
handlers = {"file": {"class": "logging.FileHandler", "filename": "log", "mode": "w"}}
logging.config.dictConfig({"version": 1, "handlers": handlers, "root": {"level": "INFO", "handlers": ["file"]}})
logging.info("imported")
"""
RECONFIGURED = """
logging.basicConfig(filename="log", level="INFO")
app.on_success(lambda job, result: logging.config.dictConfig({"version": 1}))
"""


@pytest.mark.long
@pytest.mark.parametrize(
    ("set_up", "expected"),
    [
        (CUSTOM_HANDLER, ["request-7", 'raise KeyError("missing")']),
        (TRUNCATED, ["imported", "worker_started", "handled"]),
        (RECONFIGURED, ["worker_stopped"]),
        ('multiprocessing.set_start_method("fork"); logging.basicConfig(filename="log")', ["handled"]),
    ],
    ids=["filter-and-formatter", "truncated-file", "reconfigured", "start-method"],
)
def test_set_up_at_import_loses_no_log_output(tmp_path: Path, set_up: str, expected: list[str]) -> None:
    (tmp_path / "shop.py").write_text(SHOP + set_up)
    assert run_script(tmp_path, RUN_SHOP).stderr == ""
    log = (tmp_path / "log").read_text()
    assert [text for text in expected if log.count(text) != 1] == []


ENVIRONMENT_APP = """
import multiprocessing, sys
import rota

app = rota.App("memory://", modules=["plugin"])

def describe() -> None:
    print(multiprocessing.get_start_method(), "plugin" in sys.modules)

# The task need not replace its function in the module.
task = app.task(processes=True)(describe)

if __name__ == "__main__":
    multiprocessing.set_start_method("forkserver")
    task.enqueue()
    app.run(burst=True)
"""


@pytest.mark.long
def test_child_has_the_workers_modules_and_start_method(tmp_path: Path) -> None:
    (tmp_path / "plugin.py").touch()
    result = run_script(tmp_path, ENVIRONMENT_APP)
    assert result.stdout == "forkserver True\n", result.stderr


ERRORS_APP = """
import json, os, signal, sys
import rota

app, seen = rota.App("memory://"), []
app.on_dead(lambda job, error: seen.append(f"{type(error).__name__}: {error}"))

class HTTPError(Exception):
    def __init__(self, *, status):
        super().__init__(f"status {status}")
        self.status = status

class NoUser(Exception):
    def __init__(self, name):
        super().__init__(f"no user {name}")

@app.resource
def library():
    signal.signal(signal.SIGTERM, lambda *args: sys.exit("terminated"))
    yield

@app.task(processes=True, max_attempts=1)
def work(index: int) -> None:
    signal.raise_signal(signal.SIGTERM)
    raise [HTTPError(status=503), NoUser("ada"), json.JSONDecodeError("bad", "", 0), OSError(2, "gone", "a")][index]

if __name__ == "__main__":
    app.enqueue_many(map(work.item, range(4)))
    app.run(burst=True, concurrency=1)
    print(*sorted(seen), sep=os.linesep)
"""


@pytest.mark.long
def test_hooks_get_the_tasks_own_exception_despite_custom_constructors_and_signal_handlers(tmp_path: Path) -> None:
    assert run_script(tmp_path, ERRORS_APP).stdout.splitlines() == [
        "FileNotFoundError: [Errno 2] gone: 'a'",
        "HTTPError: status 503",
        "JSONDecodeError: bad: line 1 column 1 (char 0)",
        "NoUser: no user ada",
    ]


FAILS_TO_START_APP = """
import os, signal, sys
import rota

if __name__ != "__main__":
    with open("starts", "a") as starts:
        number = starts.tell()
        starts.write("x")
    if (sys.argv[2], number) == ("killed", 0):
        signal.raise_signal(signal.SIGKILL)
    if (sys.argv[2], number) == ("replacement fails", 1):
        raise ConnectionError

app = rota.App(sys.argv[1])

@app.task(processes=True, max_attempts=1)
def render() -> None: ...

if __name__ == "__main__":
    app.enqueue_many([render.item()] * 2)
    app.run(burst=True, concurrency=1, max_jobs=1)
    print(len(app.store.queue().jobs()))
"""


@pytest.mark.long
@pytest.mark.parametrize("fault", ["killed", "replacement fails"])
def test_child_that_dies_while_starting_is_replaced(tmp_path: Path, fault: str) -> None:
    """Contract: K11."""
    result = run_script(tmp_path, FAILS_TO_START_APP, "sqlite:///jobs.db", fault)
    assert result.stdout == "0\n", result.stderr
    assert result.stderr.count("process_start_failed") == 1


RESOURCE_OUTAGE_APP = """
import multiprocessing, sys
import rota
from rota.worker.executors import process

process.START_RETRY_INTERVAL, process.MAX_START_FAILURES, process.MAX_SHORTAGE_START_FAILURES = 0, 1, 1
app = rota.App("sqlite:///jobs.db")

@app.resource
def search_index():
    if multiprocessing.parent_process():
        with open("starts", "a") as starts:
            number = starts.tell()
            starts.write("x")
        if number in range(int(sys.argv[1]), 4):
            raise ConnectionRefusedError("the search server is restarting")
    yield

@app.task(processes=True, max_attempts=1)
def index() -> None: ...

if __name__ == "__main__":
    app.enqueue_many([index.item()] * 2)
    try:
        app.run(burst=True, concurrency=1, max_jobs=1)
    except RuntimeError as error:
        print(error)
    print(len(app.store.queue().jobs()))
"""


@pytest.mark.long
def test_worker_rides_out_an_outage_of_a_childs_resource(tmp_path: Path) -> None:
    """Contract: K11."""
    result = run_script(tmp_path, RESOURCE_OUTAGE_APP, "1")
    assert result.stdout == "0\n", result.stderr
    assert result.stderr.count("process_start_failed") == 3


@pytest.mark.long
def test_resource_that_has_never_opened_in_a_child_stops_the_worker(tmp_path: Path) -> None:
    """Contract: K11."""
    result = run_script(tmp_path, RESOURCE_OUTAGE_APP, "0")
    assert result.stdout == "a child process failed to start (exit status 1): see its output on stderr\n2\n"


TENANT_APP = """
import functools, sys
from contextvars import ContextVar
import rota

app, library = rota.App("sqlite:///jobs.db"), rota.App()
tenant = ContextVar("tenant", default="public")

def select_tenant():
    tenant.set("acme")
    yield

def add_header(name, spec):
    spec.headers[name] = "set"

def in_library():
    yield

@library.task
def receipt() -> None: ...

@app.task(processes=True)
def work() -> str:
    return tenant.get()

{at_import}

if __name__ == "__main__":
    {in_main}
    result = work.enqueue()
    try:
        app.run(burst=True, concurrency=1)
    except RuntimeError as error:
        print(error)
    print(result.record().state, result.record().attempts, result.record().result)
"""
HOOK = "app.on_enqueue(functools.partial(add_header, 'a'))"


@pytest.mark.long
@pytest.mark.parametrize(
    ("at_import", "in_main", "name"),
    [
        ("", "app.around(select_tenant)", "select_tenant"),
        ("", HOOK, "add_header"),
        (HOOK, HOOK.replace("'a'", "'b'"), "add_header"),
        ("app.include(library)", "receipt.on_enqueue(lambda spec: None)", "<lambda>"),
        (
            "library.task(processes=True)(receipt.__wrapped__); library.around(in_library); app.on_enqueue(id)",
            "app.include(library)",
            "in_library",
        ),
    ],
)
def test_child_refuses_to_run_without_middleware(tmp_path: Path, at_import: str, in_main: str, name: str) -> None:
    """Contract: K15."""
    result = run_script(tmp_path, TENANT_APP.format(at_import=at_import, in_main=in_main))

    error, record = result.stdout.splitlines()
    assert f"lacks the middleware or on_enqueue hook {name}: register it at import time" in error
    assert record == "pending 0 None"


@pytest.mark.long
@pytest.mark.parametrize(
    ("at_import", "in_main"),
    [
        (f"{HOOK}; app.on_enqueue(lambda spec: None); app.on_enqueue([].append)", "app.on_dead(lambda job, error: 0)"),
        ("library.around(in_library); receipt.on_enqueue(id)", "app.include(library)"),
        ("app.include(library)", "library.around(in_library)"),
        (f"@app.resource\ndef set_up():\n    {HOOK}\n    yield", "pass"),
        ("", "import rota.contrib.sentry; rota.contrib.sentry.install(app)"),
        ("app.on_enqueue(id)", "app.around(select_tenant); app.on_enqueue(id)"),
    ],
    ids=["unnamed", "library", "thread-task", "resource", "sentry", "twice"],
)
def test_child_runs_with_all_that_it_needs(tmp_path: Path, at_import: str, in_main: str) -> None:
    source = TENANT_APP.format(at_import=f"app.around(select_tenant)\n{at_import}", in_main=in_main)
    result = run_script(tmp_path, source)

    assert result.stdout == "done 1 acme\n", result.stderr


SHARED_LIBRARY = {
    "library.py": """
from contextvars import ContextVar
import rota

app, tenant = rota.App(), ContextVar("tenant", default="public")

@app.task(processes=True)
def work() -> str:
    return tenant.get()

def select_tenant():
    tenant.set("acme")
    yield
""",
    "apps.py": """
import library, rota

other, app = rota.App("sqlite:///jobs.db"), rota.App("sqlite:///jobs.db", modules=["wiring"])
other.include(library.app)
app.include(library.app)

@app.task(processes=True)
def own() -> None: ...
""",
    "wiring.py": "import apps, library; apps.app.around(library.select_tenant)",
    "hooks.py": """
import apps, functools

def add_header(name, spec): ...

apps.app.on_enqueue(functools.partial(add_header, "a"))
""",
}


@pytest.mark.long
def test_child_finds_middleware_in_other_modules_and_apps(tmp_path: Path) -> None:
    write_files(tmp_path, SHARED_LIBRARY)
    code = "import apps, hooks, library; job = library.work.enqueue(); apps.app.run(burst=True); print(job.get(wait=0))"

    assert run_python(tmp_path, "-c", code) == "acme\n"


@pytest.mark.long
def test_child_chooses_the_app_that_has_the_middleware(tmp_path: Path) -> None:
    script = """
import library, rota
other, app = rota.App("memory://"), rota.App("memory://")
other.include(library.app)
app.include(library.app)

@app.around
def select_tenant():
    yield from library.select_tenant()

if __name__ == "__main__":
    (job,) = app.enqueue_many([library.work.item()])
    app.run(burst=True)
    print(job.get(wait=0))
"""
    write_files(tmp_path, SHARED_LIBRARY)
    result = run_script(tmp_path, script)

    assert result.stdout == "acme\n", result.stderr


@pytest.mark.long
def test_child_imports_the_workers_entry_module_first(tmp_path: Path) -> None:
    shop = """
import functools, rota
app = rota.App("sqlite:///jobs.db")

@app.task(processes=True)
def work() -> None:
    print("ran")

from hooks import add_header
app.on_enqueue(functools.partial(add_header, "a"))
"""
    write_files(tmp_path, {"shop.py": shop, "hooks.py": "from shop import app\ndef add_header(name, spec): ..."})
    run_python(tmp_path, "-c", "import shop; shop.work.enqueue()")

    assert run_python(tmp_path, "-m", "rota", "worker", "shop", "--burst", "--quiet") == "ran\n"
