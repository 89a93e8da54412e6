"""The recipes in the guide to backups."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

import rota

from .helpers import DOCS, SHOP, make_environment


@pytest.mark.long
@pytest.mark.parametrize("has_own_url", [False, True])
def test_a_copied_job_runs_once_and_from_the_new_store(tmp_path: Path, has_own_url: bool) -> None:
    page = (DOCS / "operations/backups.md").read_text(encoding="utf-8")
    (copy,) = re.findall(r"^\$ (rota copy .*)", page, re.MULTILINE)
    old, new = "sqlite:///rota.db", "sqlite:///new.db"

    def run(command: str, url: str) -> str:
        """Run a command, with the URL in the place that the app gets it from."""
        (tmp_path / "shop.py").write_text(SHOP.replace("App()", f"App({url!r})") if has_own_url else SHOP)
        variables = {"POSTGRES_URL": new, "PYTHONDONTWRITEBYTECODE": "1"} | ({} if has_own_url else {"ROTA_URL": url})
        options = {"cwd": tmp_path, "env": make_environment(variables), "stderr": subprocess.STDOUT, "text": True}
        return str(subprocess.check_output(["sh", "-c", command], timeout=120, **options))

    run("python -c 'import shop; shop.send_welcome.enqueue()'", old)
    run(copy, old)
    log = run("rota worker shop --burst", new)

    assert re.search(r"worker on sqlite:///.*/new\.db", log)
    assert log.count("job_succeeded") == 1
    with rota.open(f"sqlite:///{tmp_path}/rota.db") as source:
        assert [job.attempts for job in source.queue().jobs()] == [0]
