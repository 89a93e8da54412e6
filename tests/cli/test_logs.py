"""`rota worker` loses and duplicates no log records, however the app configures logging."""

from __future__ import annotations

import pytest

import rota
from support.cli import Shell

APP = """
import logging.config
import rota

{setup}
app = rota.App(modules=["extra"])

@app.task(name="greet", queue="q", processes={processes})
def greet():
    logging.getLogger("shop.mail").info("from the task\\x1b[2J")
"""
TO_FILE = "logging.basicConfig(filename='log', level='INFO')"


@pytest.mark.long
@pytest.mark.parametrize("processes", [False, True])
@pytest.mark.parametrize(
    ("setup", "late_setup"),
    [
        ("", ""),
        (TO_FILE, ""),
        ("", TO_FILE),
        ("logging.getLogger().addHandler(logging.NullHandler())", ""),
        ("logging.getLogger().addHandler(rota.JobLogHandler())", ""),
        ("logging.getLogger('rota').addHandler(logging.StreamHandler())", ""),
        ("logging.getLogger('shop').addHandler(logging.StreamHandler())", ""),
        ("", "logging.config.dictConfig({'version': 1})"),
    ],
)
def test_each_record_is_logged_once(shell: Shell, setup: str, late_setup: str, processes: bool) -> None:
    (shell.directory / "shop.py").write_text(APP.format(setup=setup, processes=processes))
    (shell.directory / "extra.py").write_text(f"import logging.config\n{late_setup}")
    shell.enqueue(rota.JobSpec({}, name="greet"))

    log = shell.run("worker", "shop", "--burst").err

    if TO_FILE in (setup, late_setup):
        assert "job_succeeded" not in log
        log = (shell.directory / "log").read_text()
    assert (log.count("from the task"), log.count("job_succeeded")) == (1, 1)
    if not setup and not late_setup:
        assert "\x1b" not in log
