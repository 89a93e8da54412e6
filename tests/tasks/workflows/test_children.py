"""Gathering child jobs."""

import asyncio
import itertools
from collections.abc import Callable
from contextlib import suppress
from datetime import date, timedelta
from typing import Any
from unittest import mock

import pytest

import rota
from rota import current_job
from rota.engines.memory.queue import MemoryQueue
from rota.tasks.workflows import progress
from support.drain import drain
from support.faults import Faults
from support.workers import MEMORY


@pytest.fixture
def broken() -> set[int]:
    """The arguments for which `child` fails."""
    return set()


@pytest.fixture
def child(app: rota.App, broken: set[int]) -> Any:
    app.queue("other")

    @app.task(max_attempts=1, keep_done=0)
    def child(day: int) -> date:
        if day in broken:
            raise KeyError(day)
        return date(2030, 1, day)

    return child


@pytest.fixture(params=["sync", "async"])
def start(app: rota.App, jobs: Any, request: pytest.FixtureRequest) -> Callable[..., Any]:
    """Enqueue and drain a parent, which returns the text of its children's results."""

    def start(items: list[Any], **options: Any) -> Any:
        def parent() -> list[str]:
            return list(map(str, current_job().gather("days", items, **options)))

        async def aparent() -> list[str]:
            return list(map(str, await current_job().agather("days", items, **options)))

        result = app.task(parent if request.param == "sync" else aparent).enqueue()
        app.drain(raises=False)
        return result

    return start


def test_results_come_in_order_from_any_queue_and_do_not_expire(
    app: rota.App, jobs: Any, child: Any, start: Any
) -> None:
    """Contract: F8, F14."""
    queue = jobs.store.queue("default")
    result = start([child.item(1), child.using(queue="other", delay=timedelta(days=30)).item(2), child.item(3)])
    (step,) = queue.steps(result.id)
    assert (step.state, step.children.done, step.children.unfinished) == ("waiting", 2, 1)
    assert queue.explain(result.id).reason == "it is waiting for the children of 'days'"

    for _ in range(2):
        jobs.clock.advance(timedelta(days=15))
        app.drain()

    assert result.get(0) == queue.steps(result.id)[0].value == ["2030-01-01", "2030-01-02", "2030-01-03"]
    assert [job.parent for job in jobs.records() if job.name == "child"] == [("default", result.id)] * 3


def test_gathering_nothing_does_not_wait(start: Any) -> None:
    """Contract: F8."""
    assert start([]).get(0) == []


def test_a_redrive_runs_only_the_missing_work(
    app: rota.App, jobs: Any, child: Any, start: Any, broken: set[int]
) -> None:
    """Contract: F8."""
    broken.add(2)
    result = start([child.item(1), child.using(priority=-1).item(2)])
    assert "KeyError: 2" in result.record().last_error

    broken ^= {1, 2}
    jobs.store.queue("default").redrive(where=rota.DeadLetterFilter())
    app.drain()
    jobs.clock.advance(60)
    app.drain()

    assert result.get(0) == ["2030-01-01", "2030-01-02"]


def test_failures_can_be_returned(app: rota.App, jobs: Any, child: Any, start: Any, broken: set[int]) -> None:
    """Contract: F8."""
    broken.add(1)
    unstorable = app.task(name="unstorable")(lambda: object())
    late, expiring = child.using(delay=600), child.using(delay=4, expires=5)
    result = start([child.item(1), unstorable.item(), expiring.item(2), late.item(3)], errors="return")

    jobs.store.queue("default").cancel(jobs.records()[-1].id)
    jobs.clock.advance(5)
    app.drain()

    for text, cause in zip(result.get(0), ["KeyError", "cannot be stored", "expired", "cancelled"], strict=True):
        assert cause in text


def test_a_parent_survives_the_loss_of_its_callback(app: rota.App, jobs: Any, child: Any, start: Any) -> None:
    """Contract: F8."""
    result = start([child.using(delay=60).item(1)], errors="return")
    jobs.store.batch(jobs.records()[-1].batch).cancel()

    jobs.clock.advance(3600)
    app.drain()

    assert result.record().state == "done"


def test_application_code_never_sees_the_wake_job(app: rota.App, child: Any, start: Any) -> None:
    """Contract: F8."""
    names = []
    app.handler("default")(lambda job: names.append(job.name))
    app.on_enqueue(lambda spec: names.append(spec.name))
    app.on_success(lambda job, result: names.append(job.name))

    parent = start([child.item(1)]).record().name

    assert names == [parent, "child", "child", parent]


def test_children_may_span_partitions(app: rota.App, child: Any, start: Any) -> None:
    """Contract: F13."""
    app.queue("other", partitions=4)

    result = start([child.using(queue="other", group=str(day)).item(day) for day in range(1, 10)])

    assert result.get(0) == [f"2030-01-0{day}" for day in range(1, 10)]


def test_children_may_gain_parameters(app: rota.App, jobs: Any) -> None:
    """Contract: F9."""
    versions = iter([{}, {"factor": 2}])
    scale = app.task(name="scale")(lambda number, factor=1: number * factor)

    @app.task
    def parent() -> list[int]:
        extra = next(versions)
        return current_job().gather("scale", [scale.item(number, **extra) for number in (1, 2)])

    result = parent.enqueue()
    app.drain()

    assert result.get(0) == [1, 2]


@pytest.mark.parametrize("depth", [0, 1])
def test_an_ordered_job_cannot_wait_for_another(app: rota.App, jobs: Any, depth: int) -> None:
    """Contract: F10."""
    app.queue("default", ordered=True)

    @app.task
    def flow(depth: int) -> None:
        current_job().gather("next", [flow.using(group=None if depth else "a").item(depth - 1)])

    flow.using(group="a").enqueue(depth)
    with pytest.raises(rota.Fail, match="could deadlock"):
        app.drain()


@pytest.mark.parametrize("ending", ["cancelled", "finished"])
def test_a_workflow_leaves_nothing_behind(app: rota.App, jobs: Any, child: Any, ending: str) -> None:
    """Contract: F12."""

    @app.task
    def tree(depth: int) -> None:
        slow = tree.item(depth - 1) if depth else child.using(queue="other", delay=60).item(2)
        current_job().gather("branches", [child.item(1), slow])

    result = tree.enqueue(2)
    app.drain()
    if ending == "cancelled":
        result.cancel()
    else:
        jobs.clock.advance(60)
    app.drain()

    assert jobs.records() == []
    assert jobs.store.session.engine.transfer.dump("checkpoint", None, 10) == ([], None)


@pytest.mark.parametrize("expires", [60, 4000])
def test_children_expire_in_a_queue_without_workers(
    app: rota.App, jobs: Any, child: Any, start: Any, expires: int
) -> None:
    """Contract: F8."""
    result = start([child.using(queue="unserved", expires=expires).item(1)], errors="return")

    for seconds in (expires - 1, 1):
        assert result.record().state == "pending"
        jobs.clock.advance(seconds)
        app.drain()

    assert "expired" in result.get(0)[0]


def test_reordered_children_do_not_swap_their_results(app: rota.App, start: Any, jobs: Any) -> None:
    """Contract: F9."""
    items = [app.task(name=name)(lambda trip: trip).using(delay=60).item(7) for name in ("flight", "hotel")]
    result = start(items)

    items.reverse()
    jobs.clock.advance(60)
    app.drain(raises=False)

    with pytest.raises(rota.JobDead, match="different order"):
        result.get(0)


@pytest.mark.parametrize("group", [None, "a"])
def test_a_parent_may_be_in_a_partition(app: rota.App, jobs: Any, child: Any, group: str | None) -> None:
    """Contract: F13."""
    app.queue("default", partitions=4)

    @app.task
    def parent() -> int:
        return len(current_job().gather("days", [child.using(group=name).item(1) for name in (None, None, "b", "c")]))

    result = parent.using(group=group).enqueue()
    app.drain()

    assert result.get(0) == 4


@pytest.mark.parametrize("removal", ["cancel", "purge by ID", "purge by group", "batch", "async", "repeated", "sweep"])
def test_removing_a_workflow_cancels_its_descendants(app: rota.App, jobs: Any, removal: str) -> None:
    """Contract: F12."""
    queue, leaves = jobs.store.queue("default"), jobs.store.queue("leaves")

    @app.task
    def tree(depth: int) -> None:
        spec = tree.using(queue=f"level-{depth}").item(depth - 1) if depth else rota.JobSpec(None, queue="leaves")
        current_job().gather("branches", [spec] * 2)

    for name in ("level-1", "level-2"):
        app.queue(name)
    batch = app.start_batch([tree.using(group="doomed").item(2)], then=tree.item(0))
    (root,) = queue.jobs()
    app.drain()
    running, bystander = leaves.claim_one(), leaves.enqueue("bystander")
    assert leaves.stats().pending == 8

    if removal == "cancel":
        assert queue.cancel(root.id)
    elif removal == "async":
        assert asyncio.run(jobs.store.as_async().queue("default").cancel(root.id))
    elif removal == "batch":
        assert batch.cancel() == 1
    elif removal.startswith("purge"):
        assert queue.purge(**{"ids": [root.id]} if removal == "purge by ID" else {"group": "doomed"}) == 1
    else:
        Faults(jobs.store).fail_times("list_jobs", 1, rota.EngineUnavailable("down"))
        with pytest.raises(rota.OutcomeUnknown, match="repeat it"):
            queue.cancel(root.id)
        assert not (queue.cancel(root.id) if removal == "repeated" else queue.sweep_expired())

    assert [job.id for job in jobs.records()] == [bystander]
    assert not running.heartbeat()


@pytest.mark.parametrize("queues", [("default", "default"), ("branches", "twigs")])
def test_cancelling_finishes_a_tree_that_a_sweep_is_deleting(app: rota.App, queues: tuple[str, str]) -> None:
    """Contract: F12. The sweep stops at each of its calls in turn."""

    @app.task
    def tree(depth: int) -> None:
        spec = tree.using(queue=queues[depth - 1]).item(depth - 1) if depth else rota.JobSpec(None, queue="leaves")
        current_job().gather("branches", [spec])

    for name in set(queues) - {"default"}:
        app.queue(name)
    for calls in range(1, 8):
        with app.testing() as jobs:
            root, queue = tree.enqueue(2), jobs.store.queue("default")
            app.drain()
            queue.context.engine.cancel(root.id)
            with sweep_stopped_after(calls), suppress(InterruptedError):
                queue.sweep_expired()
            queue.cancel(root.id)

            assert jobs.records() == [], calls


def sweep_stopped_after(calls: int) -> Any:
    real, count = MemoryQueue.delete_orphans, itertools.count(1)

    def delete_orphans(self: MemoryQueue, job_ids: list[int]) -> list[int]:
        orphans = real(self, job_ids)
        if next(count) == calls:
            raise InterruptedError
        return orphans

    return mock.patch.object(MemoryQueue, "delete_orphans", delete_orphans)


def test_a_dead_workflow_keeps_its_children(app: rota.App, jobs: Any) -> None:
    """Contract: F12."""
    queue, leaves = jobs.store.queue("default"), jobs.store.queue("leaves")
    flow = app.task(name="flow")(lambda: current_job().gather("all", [rota.JobSpec(None, queue="leaves")]))
    result = flow.using(expires=10).enqueue()
    app.drain()
    jobs.clock.advance(10)

    assert queue.sweep_expired() == 1
    assert not queue.cancel(result.id)
    assert len(leaves.jobs()) == 1
    assert queue.purge("dead") == 1
    assert leaves.jobs() == []


def test_purging_done_jobs_does_not_fail_a_gather(
    app: rota.App, jobs: Any, child: Any, start: Any, caplog: pytest.LogCaptureFixture
) -> None:
    """Contract: F12."""
    caplog.set_level("INFO", "rota")
    jobs.store.queue("other").pause()
    result = start([child.item(1), child.using(queue="other").item(2)])

    assert jobs.store.queue("default").purge("done") == 0
    assert "Kept 1 job " in caplog.text
    jobs.store.queue("other").resume()
    app.drain()
    assert result.get(0) == ["2030-01-01", "2030-01-02"]


@MEMORY
@pytest.mark.parametrize("ending", ["returned", "raised", "cancelled"])
def test_a_replay_keeps_the_outcome_of_a_child_that_was_purged_since(
    app: rota.App, jobs: Any, child: Any, broken: set[int], ending: str
) -> None:
    """Contract: F8, F16."""
    seen = []
    broken.add(1)

    @app.task
    def parent() -> None:
        job = current_job()
        if ending == "cancelled" and jobs.records("dead"):
            result.cancel()
        try:
            seen.extend(job.gather("days", [child.item(1)], errors="return" if ending == "returned" else "raise"))
        except rota.ChildFailed as failure:
            seen.append(failure)
        except rota.Cancelled as cancelled:
            seen.extend(cancelled.outcomes)
        with job.shield():
            job.sleep("replay", 1)

    result = parent.enqueue()
    app.drain(raises=False)
    assert jobs.store.queue().purge("dead") == 1
    seen.clear()
    drain(app, jobs.clock)

    assert ["KeyError" in str(failure) for failure in seen] == [True]


@MEMORY
def test_an_uncaught_failure_reports_only_the_child(app: rota.App, jobs: Any, child: Any, broken: set[int]) -> None:
    """Contract: F8."""
    broken.add(1)
    result = app.task(name="parent")(lambda: current_job().gather("days", [child.item(1)])).enqueue()
    app.drain(raises=False)

    assert result.record().state == "dead"
    assert result.record().last_error.startswith("a child of gather 'days' is dead")


@MEMORY
@pytest.mark.parametrize(
    ("before", "after", "state"),
    [
        ([("a", 1)], [("a", 2)], "done"),
        ([("a", 1), ("b", 2)], [("c", 1), ("b", 2)], "done"),
        ([("a", [1, 2]), ("b", {"x": 1, "y": 2})], [("a", [2, 1]), ("b", {"y": 2, "x": 1})], "done"),
        ([("a", 1), ("b", 1)], [("b", 1), ("a", 1)], "dead"),
        ([("b", 1), ("a", 1)], [("a", 1), ("b", 1)], "dead"),
    ],
)
def test_items_may_change_unless_their_results_could_be_mixed_up(
    app: rota.App, jobs: Any, before: Any, after: Any, state: str
) -> None:
    """Contract: F9."""
    tasks, runs = {name: app.task(name=name)(lambda value: None) for name in "abc"}, iter([before, after])

    @app.task(keep_done=60)
    def parent() -> None:
        current_job().gather("all", [tasks[name].item(value) for name, value in next(runs)])

    result = parent.enqueue()
    app.drain(raises=False)

    assert result.record().state == state


@MEMORY
def test_results_are_typed_if_the_parent_knows_the_task(app: rota.App, jobs: Any, child: Any) -> None:
    """Contract: F8."""
    results, items = [], [child.item(1), app.by_name("count", queue="remote").item()]
    app.task(name="parent")(lambda: results.extend(current_job().gather("all", items))).enqueue()
    app.drain()
    jobs.store.queue("remote").claim_one().ack(7)
    app.drain()

    assert results == [date(2030, 1, 1), 7]


@MEMORY
@pytest.mark.parametrize(
    ("levels", "is_refused"),
    [
        ("ordered/a > plain/a", False),
        ("ordered/a > ordered/", False),
        ("ordered/ > ordered/a", False),
        ("plain/a > ordered/a", False),
        ("plain/ > plain/ > ordered/a", False),
        ("ordered/a > plain/a ordered/b", True),
    ],
)
def test_only_a_wait_between_ordered_groups_is_refused(app: rota.App, jobs: Any, levels: str, is_refused: bool) -> None:
    """Each level lists jobs as `queue/group`, and gathers the next level. Contract: F10."""
    app.queue("ordered", ordered=True)
    app.queue("plain")

    def items(levels: str) -> list[Any]:
        first, _, rest = levels.partition(" > ")
        places = (place.split("/") for place in first.split())
        return [flow.using(queue=queue, group=group or None).item(rest) for queue, group in places]

    @app.task
    def flow(levels: str) -> None:
        current_job().gather("next", items(levels))

    app.enqueue_many(items(levels))
    app.drain(raises=False)

    assert ["could deadlock" in job.last_error for job in jobs.records() if job.state != "done"] == [True] * is_refused


@pytest.mark.parametrize(("engine", "partitions", "batches"), [("memory", 1, 1), ("valkey", 4, 6)], indirect=["engine"])
def test_groups_share_a_batch_unless_the_queue_is_partitioned(
    app: rota.App, jobs: Any, child: Any, partitions: int, batches: int
) -> None:
    """Contract: F8, F13."""
    app.queue("parts", partitions=partitions)
    items = [child.using(queue="parts", group=name).item(1) for name in "abcdef"]
    app.task(name="parent")(lambda: current_job().gather("all", items)).enqueue()
    app.drain_one()
    for job in jobs.store.queue("parts").claim_batch("worker", 6):
        job.ack()

    assert len(jobs.store.batches()) == batches
    assert [job.name for job in jobs.records("pending")] == ["parent"]


@MEMORY
def test_an_expired_child_leaves_its_siblings_their_results(app: rota.App, jobs: Any, child: Any, start: Any) -> None:
    """Contract: F8."""
    result = start([child.using(queue="unserved", expires=60).item(day) for day in (1, 2)], errors="return")
    jobs.store.queue("unserved").claim_one().ack("2030-01-01")
    jobs.clock.advance(60)
    app.drain()

    done, expired = result.get(0)
    assert done == "2030-01-01"
    assert "expired" in expired


@MEMORY
@pytest.mark.parametrize("expires", [None, 86_400])
def test_a_parent_checks_hourly_unless_a_live_child_expires_sooner(
    app: rota.App, jobs: Any, child: Any, start: Any, expires: int | None
) -> None:
    """Contract: F8."""
    result = start([child.using(expires=60).item(1), child.using(delay=10_000, expires=expires).item(2)])
    jobs.clock.advance(3600)
    app.drain_one()

    assert result.record().run_at == jobs.clock.now() + 3600


@MEMORY
@pytest.mark.parametrize(("is_cancelled", "sleep", "check"), [(False, 10, 3600), (True, 10, 11), (True, 7200, 3600)])
def test_a_parent_polls_for_a_redriven_child(
    app: rota.App, jobs: Any, is_cancelled: bool, sleep: int, check: int
) -> None:
    """Contract: F8, F16."""
    errors = [rota.Fail]

    @app.task(priority=1)
    def child() -> None:
        current_job().step("charge", int)
        if errors:
            raise errors.pop()
        with current_job().shield():
            current_job().sleep("rest", sleep)

    result = app.task(name="parent")(lambda: current_job().gather("all", [child.item()])).enqueue()
    app.drain(raises=False)
    if is_cancelled:
        result.cancel()
    else:
        jobs.store.queue().redrive([job.id for job in jobs.records("dead")])
    app.drain()

    assert result.record().run_at == jobs.clock.now() + check


@MEMORY
def test_the_first_delivery_of_a_plain_child_reads_no_checkpoints(app: rota.App, jobs: Any, child: Any) -> None:
    """Contract: F15."""
    calls = Faults(jobs.store).calls
    app.task(name="parent")(lambda: current_job().gather("all", [child.item(1)])).enqueue()

    assert [(app.drain_one(), calls["checkpoints"]) for _ in range(2)] == [(True, 0)] * 2


@MEMORY
def test_children_without_names_can_be_told_from_the_others(app: rota.App, jobs: Any, start: Any) -> None:
    """Contract: F9."""
    items = [rota.JobSpec(7, queue="remote"), rota.JobSpec(7, queue="remote", name="count")]
    result = start(items)
    items.reverse()
    jobs.store.queue().run_now(result.id)
    app.drain(raises=False)

    assert result.record().last_error.startswith("gather 'days' has its tasks in a different order")


@MEMORY
def test_results_count_towards_the_size_limit_as_utf8(
    app: rota.App, start: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Contract: F9."""
    monkeypatch.setattr(progress, "MAX_BYTES", 3000)

    assert start([app.task(name="text")(lambda: "é" * 1000).item()]).get(0) == ["é" * 1000]
