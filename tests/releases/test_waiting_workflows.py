"""Jobs that one release has left waiting finish on the other. `waiting.py` has their tasks."""

import shutil
from pathlib import Path

import pytest

import rota
from support.wait import WAIT_TIMEOUT

from .fleet import NEW, OLD

pytestmark = [pytest.mark.long, pytest.mark.parametrize("engine", ["sqlite", "postgresql", "valkey"])]

LINES, PARCELS = ["reserve-1", "reserve-2", "reserve-3"], ["pack-0", "pack-1", "pack-2"]
# The effects of each task before its wait and after it, and its result.
UNCHANGED = {
    "sleeping": (["charge"], ["ship"], ["charge", "ship"]),
    "retrying": (["charge"], ["ship"], ["charge", "ship"]),
    "compensating": (["decline"], ["release"], "release"),
    "receiving": (["charge"], ["ship"], ["charge", "payment-1", "ship"]),
    "dataclass_items": ([], LINES, [1, 10, 3]),
    "model_items": ([], PARCELS, [1, 12, 0]),
    "gathered": (LINES + PARCELS, [], [1, 10, 3, 1, 12, 0]),
}
MISMATCHED = {
    "arguments": ([], ["order-1"], "order-1"),
    "value": (["charge"], ["ship"], ["charge", "ship"]),
    "receiving": UNCHANGED["receiving"],
    "result": (["price"], ["ship"], ["price", "ship"]),
    "items": (["stick-1", "stick-2"], ["ship"], ["stick-1", "stick-2", "ship"]),
}


def run(fleet, version, *commands):
    shutil.copy(Path(__file__).with_name("waiting.py"), fleet.folder)
    assert fleet.start(version, "waiting.py", *commands).wait(WAIT_TIMEOUT) == 0


def migrate(fleet, version):
    assert fleet.start(version, "-m", "rota", "migrate").wait(WAIT_TIMEOUT) == 0


def check_finished(fleet, tasks, first, second):
    """Check each task's result, and that each effect happened once, in the release that should have had it."""
    with rota.open(fleet.url) as store:
        jobs = {job.name: (job.state, job.result) for job in store.queue("default").jobs() if job.name in tasks}
    assert jobs == {name: ("done", result) for name, (_, _, result) in tasks.items()}
    assert sorted(fleet.events()) == sorted(
        [version, name, effect]
        for name, (before, after, _) in tasks.items()
        for version, effects in [(first, before), (second, after)]
        for effect in effects
    )


def argument_warnings(fleet):
    lines = (fleet.folder / "warnings.log").read_text().splitlines()
    return [line for line in lines if "step_arguments_changed" in line]


@pytest.mark.parametrize(("first", "second"), [(OLD, NEW), (NEW, OLD)])
def test_waiting_workflows_finish_on_the_other_release(fleet, first, second):
    migrate(fleet, first)
    run(fleet, first, "start", *UNCHANGED, "changing")
    if first == OLD:
        migrate(fleet, NEW)

    run(fleet, second, "wake")

    check_finished(fleet, UNCHANGED, first, second)
    assert ["changing" in warning for warning in argument_warnings(fleet)] == [True]


def test_the_last_release_finishes_jobs_that_wait_for_code_that_fits(fleet):
    migrate(fleet, NEW)
    run(fleet, NEW, "start", *(name for name in MISMATCHED if name != "arguments"))
    with rota.open(fleet.url) as store:
        queue = store.queue("default")
        queue.enqueue({"reference": "order-1"}, name="arguments", keep_done=3600)
        run(fleet, NEW, "narrow", "wake")
        waiting = {job.name: (job.attempts, bool(job.last_error)) for job in queue.jobs("pending")}
        assert waiting == dict.fromkeys(MISMATCHED, (0, True))

    run(fleet, OLD, "wake")

    check_finished(fleet, MISMATCHED, NEW, OLD)
    assert argument_warnings(fleet) == []
