"""The release before the last cannot share a store with this one, and neither is left to find that out too late."""

from __future__ import annotations

import re
import subprocess

import pytest

import rota
from support.wait import WAIT_TIMEOUT

from .fleet import NEW, OLD, WORKER, Fleet
from .history import LOCKED_OUT

pytestmark = [pytest.mark.long, pytest.mark.parametrize("engine", ["sqlite", "postgresql"])]


def assert_locked_out(fleet: Fleet) -> None:
    opener = fleet.start(LOCKED_OUT, "-c", "import rota; rota.open(migrate=True)", stderr=subprocess.PIPE)
    assert re.search(rb"SchemaMismatch: .*upgrade Rota", opener.communicate(timeout=WAIT_TIMEOUT)[1])


def test_migration_waits_for_the_last_worker_to_stop(fleet: Fleet) -> None:
    fleet.run(LOCKED_OUT, "-m", "rota", "migrate")
    worker, producer = fleet.start(LOCKED_OUT, *WORKER), fleet.start(LOCKED_OUT, "shop.py", "ada")
    fleet.wait_for_work(LOCKED_OUT, "ada")
    name = fleet.wait_for_report(LOCKED_OUT)

    with pytest.raises(rota.SchemaMismatch, match=rf"workers of Rota {LOCKED_OUT} \({re.escape(name)}\)"):
        rota.open(fleet.url, migrate=True)
    fleet.wait_for_work(LOCKED_OUT, "ada")

    fleet.stop_producers(producer)
    worker.terminate()
    assert worker.wait(WAIT_TIMEOUT) == 0
    fleet.run(NEW, "-m", "rota", "migrate")
    assert_locked_out(fleet)
    fleet.start(OLD, *WORKER)
    fleet.check_ledger("ada")


def test_new_store_is_refused(fleet: Fleet) -> None:
    rota.open(fleet.url, migrate=True).close()

    assert_locked_out(fleet)
