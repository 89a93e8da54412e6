"""Deleting stops the named work, and no other."""

from __future__ import annotations

import random
from typing import Any

import pytest

import rota
from rota import JobSpec
from rota.client._sync import deletion, workflows
from rota.model.checkpoints import WAKE_TASK
from rota.records import JobRecord
from rota.testing import ManualClock

from .conftest import Operator, Request, spread_over_engines
from .test_erasure import ERASE, HOUR


class Site:
    """An app whose jobs gather the trees that they are given."""

    def __init__(self, store: rota.Store) -> None:
        self.store, self.app = store, rota.App(store)
        self.ran: list[str] = []
        self.app.queue("b")
        self.task = self.app.task(name="node", queue="a", keep_done=100 * HOUR)(self._run)

    def _run(self, name: str, children: list[dict[str, Any]], fails: bool) -> None:
        if children:
            rota.current_job().gather("children", [self.item(**child) for child in children])
        if fails:
            raise rota.Fail("declined")
        self.ran.append(name)

    def item(self, name: str = "", children: Any = (), fails: bool = False, **options: Any) -> JobSpec[None]:
        return self.task.using(**options).item(name, list(children), fails)

    def start(self, **tree: Any) -> int:
        (result,) = self.app.enqueue_many([self.item(**tree)])
        self.drain()
        return result.id

    def drain(self) -> None:
        self.app.drain(raises=False)

    def jobs(self) -> dict[int, JobRecord]:
        found = [job for name in "ab" for job in self.store.queue(name).jobs(limit=1_000)]
        return {job.id: job for job in found if job.name != WAKE_TASK}


@pytest.fixture
def site(store: rota.Store) -> Site:
    return Site(store)


def test_a_running_workflow_starts_nothing_more(site: Site, store: rota.Store) -> None:
    """Contract: Q20."""
    results = []

    def erase() -> None:
        results.append(store.erase_group("acme"))
        site.task.using(group="acme").enqueue("follow-up", [], False)

    @site.app.task(queue="a")
    def report() -> None:
        rota.current_job().step("collect", erase)
        rota.current_job().step("mail", site.ran.append, "mail")

    job_id = report.using(group="acme").enqueue().id
    site.drain()

    assert (site.ran, results[0].ids, results[0].remaining) == ([], [job_id], [job_id])


def test_a_shared_workflow_keeps_its_descendants(
    site: Site, store: rota.Store, clock: ManualClock, operator: Operator
) -> None:
    """Contract: Q20."""
    branch = {"group": "acme", "children": [{"group": "acme"}, {"group": "acme", "delay": HOUR}]}
    parent = site.start(name="nightly", children=[branch, {"group": "globex"}])
    before = site.jobs()

    report = operator(ERASE)

    assert "with 0 jobs" in (report.confirmation or "")
    assert "needed by a workflow outside the group" in (report.confirmation or "")
    assert f"3 jobs needed by workflow {parent}:" in report.message
    clock.advance(HOUR)
    site.drain()
    assert {id: job.state for id, job in site.jobs().items()} == {id: job.state for id, job in before.items()}
    store.resume(group="acme")
    site.drain()
    assert site.ran[-1] == "nightly"
    assert store.erase_group("acme").remaining == []


@pytest.mark.parametrize("queue", "ab")
def test_the_groups_jobs_below_its_other_descendants_count_as_its_own(
    site: Site, store: rota.Store, operator: Operator, queue: str
) -> None:
    leaves = [{"group": "acme", "queue": queue, "delay": HOUR}, {"group": "acme", "queue": queue, "fails": True}]
    site.start(group="acme", children=[{"children": leaves}])

    report = operator(ERASE)

    assert "with 3 jobs" in (report.confirmation or "")
    assert "3 jobs, 1 child job, 0 schedules. Left: the audit log" in report.message
    assert store.queue("a").jobs() == store.queue("b").jobs() == []


@pytest.mark.parametrize(
    ("when", "other", "is_left", "is_named"),
    [
        ("done", "acme", False, False),
        ("settled", "acme", False, False),
        ("done", "globex", True, True),
        ("settled", "globex", False, True),
        ("done", "gone", True, True),
        ("settled", "gone", True, True),
    ],
)
def test_a_callback_survives_unless_it_is_only_the_groups(
    store: rota.Store, when: Any, other: str, is_left: bool, is_named: bool
) -> None:
    """Contract: Q20."""
    queue = store.queue("a")
    members = [JobSpec(1, group=other), *[JobSpec(2, group="acme", delay=HOUR)] * 12]
    batch = queue.start_batch(members, then=JobSpec("callback"), when=when)
    if other == "gone":
        assert queue.claim_one().ack()
    own = [job.id for job in queue.jobs(group="acme")]

    result = store.erase_group("acme")

    assert (result.ids, result.remaining) == (([], own) if is_left else (own, []))
    assert (f"the callback of batch {batch.id}" in str(result.left)) == is_named
    assert (batch.stats().callback, batch.stats().finished_at is None) == (None, is_named)
    assert bool(queue.groups(paused=True)) == is_left


def test_an_enqueued_callback_is_named(store: rota.Store) -> None:
    queue = store.queue("a", keep_done=HOUR)
    batch = queue.start_batch([JobSpec(1, group="acme")], then=JobSpec("callback"))
    assert queue.claim_one().ack()

    assert store.erase_group("acme").left[0] == f"any of the group's data in the callback of batch {batch.id}"
    assert queue.claim_one().payload == "callback"


def test_a_job_that_finishes_by_itself_is_not_reported_as_erased(
    store: rota.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    queue, delete_jobs = store.queue("a"), deletion.delete_jobs
    _, waiting = queue.enqueue_many([JobSpec(number, group="acme") for number in range(2)])
    running = queue.claim_one()
    monkeypatch.setattr(deletion, "delete_jobs", lambda *args: running.ack() and delete_jobs(*args))

    assert store.erase_group("acme").ids == [waiting]


@pytest.mark.parametrize("engine", ["memory"])
def test_a_batch_is_not_read_again_for_each_chunk_of_its_members(
    store: rota.Store, cli_operator: Operator, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.queue("a").start_batch([JobSpec(0), *[JobSpec(1, group="acme")] * 120], then=JobSpec("callback"))
    reads, list_children = [], workflows.list_children
    monkeypatch.setattr(workflows, "list_children", lambda *args: reads.append(args) or list_children(*args))
    cli_operator(ERASE)
    many = len(reads)

    store.queue("a").purge()
    store.queue("a").start_batch([JobSpec(0), JobSpec(1, group="acme")], then=JobSpec("callback"))
    cli_operator(ERASE)

    assert len(reads) == 2 * many


def test_cancelling_a_gathers_batch_wakes_its_parent(site: Site, store: rota.Store, cli_operator: Operator) -> None:
    """Contract: B3."""
    bystander = site.start(delay=HOUR)
    parent = site.start(children=[{}, *[{"delay": HOUR}] * 12])
    (batch,) = store.batches()

    report = cli_operator(Request(f"batches cancel {batch.id}", "", {}))
    assert batch.cancel() == 0
    site.drain()

    assert "deleted 12 pending jobs." in report.message
    assert "was cancelled or purged" in (site.jobs()[parent].last_error or "")
    assert site.jobs()[bystander].state == "pending"


def random_tree(rng: random.Random, depth: int) -> dict[str, Any]:
    tree: dict[str, Any] = {"group": rng.choice(["acme", "acme", "globex", None]), "queue": rng.choice("ab")}
    if depth and rng.random() < 0.7:
        return tree | {"children": [random_tree(rng, depth - 1) for _ in range(rng.randint(1, 3))]}
    return tree | rng.choice([{}, {}, {"delay": HOUR}, {"delay": HOUR}, {"fails": True}])


@pytest.mark.parametrize(("engine", "seed"), spread_over_engines(range(1, 8)))
def test_an_erasure_reports_what_it_did_and_fails_no_other_work(
    site: Site, store: rota.Store, clock: ManualClock, seed: int
) -> None:
    """Contract: Q20."""
    rng = random.Random(seed)
    for _ in range(5):
        site.start(**random_tree(rng, 3))
    for when in "done", "settled":
        members = [site.item(**random_tree(rng, 1) | {"queue": "a"}) for _ in range(2)]
        site.app.start_batch(members, then=site.item("callback"), when=when)
    site.drain()
    for name in "ab":
        store.queue(name).sweep_expired()  # Or the erasure would be the one to delete what workflows left behind.
    before = site.jobs()

    result = store.erase_group("acme")

    after = site.jobs()
    gone = before.keys() - after.keys()
    assert result.ids == sorted(id for id in gone if before[id].group == "acme")
    assert result.descendants == sorted(gone.difference(result.ids))
    assert result.remaining == sorted(id for id, job in after.items() if job.group == "acme")
    for job in before.values():
        parent = job.parent and before.get(job.parent[1])
        if parent and parent.state != "done":
            assert (job.id in gone) == (parent.id in gone), job
        elif job.group != "acme":
            assert job.id not in gone or (parent and parent.id in gone), job
        elif parent or job.batch is None or job.state == "done":
            assert job.id in gone, job
    store.resume(group="acme")
    clock.advance(HOUR)
    site.drain()
    assert not [job for job in site.jobs().values() if "cancelled or purged" in (job.last_error or "")]
