"""Children that depend on each other. Contract: F21."""

import random
from contextlib import closing
from datetime import date

import pytest

import rota
from rota import current_job

from .incidents import TickingClock

HOUR = 3600
DIAMOND = {"left": ["top"], "right": ["top"], "bottom": ["left", "right"], "aside": []}


class Pipeline:
    """A parent with one DAG, whose nodes join their dependencies' results."""

    def __init__(self, app, after, *, errors="raise", is_async=False):
        self.calls, self.broken, self.delays, self.seen = [], set(), {}, []
        names = sorted({*after, *(other for others in after.values() for other in others)})

        @app.task(name="node", max_attempts=1)
        def node(name: str, inputs: list[str]) -> str:
            self.calls.append(name)
            if name in self.broken:
                raise KeyError(name)
            return f"{name}({' '.join(inputs)})"

        def builder(name):
            return lambda *inputs: node.using(delay=self.delays.get(name)).item(name, list(inputs))

        nodes = {name: builder(name) for name in names}

        def describe(values):
            return [value if isinstance(value, str) else None for value in values]

        def parent() -> dict[str, str | None]:
            try:
                results = current_job().dag("etl", nodes, after=after, errors=errors)
            except rota.Cancelled as cancelled:
                self.seen = dict(zip(names, describe(cancelled.outcomes), strict=True))
                raise
            return dict(zip(results, describe(results.values()), strict=True))

        async def aparent() -> dict[str, str | None]:
            results = await current_job().adag("etl", nodes, after=after, errors=errors)
            return dict(zip(results, describe(results.values()), strict=True))

        self.parent = app.task(aparent if is_async else parent, name="parent", keep_done=100 * HOUR)


@pytest.fixture
def ticking(url):
    with closing(rota.App(url, clock=TickingClock())) as app:
        yield app


@pytest.mark.parametrize("is_async", [False, True])
def test_each_node_gets_its_dependencies_results_in_order(app, jobs, is_async):
    pipeline = Pipeline(app, DIAMOND | {"bottom": ["right", "left"]}, is_async=is_async)
    result = pipeline.parent.enqueue()
    app.drain()

    assert result.get(wait=0)["bottom"] == "bottom(right(top()) left(top()))"
    assert sorted(pipeline.calls) == ["aside", "bottom", "left", "right", "top"]


def test_random_graphs_start_each_node_as_soon_as_it_can(app, jobs, seed):
    """The oracle is the critical path."""
    rng = random.Random(seed)
    after = {f"n{n}": [f"n{other}" for other in rng.sample(range(n), min(n, rng.randrange(3)))] for n in range(14)}
    pipeline = Pipeline(app, after, errors="return")
    pipeline.delays = {name: rng.randint(1, 6) for name in after}
    pipeline.broken = set(rng.sample(sorted(after), 2))
    ends = {}
    for name, others in after.items():
        if all(other in ends and other not in pipeline.broken for other in others):
            ends[name] = max((ends[other] for other in others), default=0) + pipeline.delays[name]
    result = pipeline.parent.enqueue()

    for now in range(max(ends.values()) + 1):
        assert result.record().state == "pending"
        app.drain(raises=False)
        assert sorted(pipeline.calls) == sorted(name for name, end in ends.items() if end <= now)
        jobs.clock.advance(1)

    assert {name for name, value in result.get(wait=0).items() if value} == ends.keys() - pipeline.broken


def test_a_dead_node_stops_only_its_descendants_and_a_redrive_runs_the_rest(app, jobs):
    pipeline = Pipeline(app, DIAMOND)
    pipeline.broken, pipeline.delays = {"left"}, {"aside": 60}
    result = pipeline.parent.enqueue()
    jobs.run_for(59)
    assert result.record().state == "pending"
    jobs.run_for(1)
    assert (result.record().state, sorted(pipeline.calls)) == ("dead", ["aside", "left", "right", "top"])
    assert "etl/left" in result.record().last_error

    pipeline.broken, pipeline.calls = set(), []
    app.store.queue("default").redrive(ids=[result.id])
    app.drain()

    assert (result.record().state, pipeline.calls) == ("done", ["left", "bottom"])


def test_a_failure_that_the_workflow_has_acted_on_lasts(app, jobs):
    calls = []
    flaky = app.task(lambda: calls.append("flaky") or 1 / (len(calls) - 1), name="flaky", max_attempts=1)
    later = app.task(lambda: calls.append("later"), name="later")

    @app.task
    def parent() -> str:
        job = current_job()
        try:
            job.dag("etl", {"a": flaky.item(), "b": later.item()}, after={"b": ["a"]})
        except rota.ChildFailed:
            job.sleep("cool down", 60)
            return "failed"
        return "succeeded"

    result = parent.enqueue()
    jobs.run_for(1)
    app.store.queue("default").redrive(ids=[record.id for record in jobs.records("dead")])
    jobs.run_for(60)

    assert (result.get(wait=0), calls) == ("failed", ["flaky", "flaky"])


def test_a_cancelled_dag_starts_nothing_more_and_reports_what_to_undo(app, jobs):
    pipeline = Pipeline(app, DIAMOND)
    pipeline.delays = {"right": HOUR}
    result = pipeline.parent.enqueue()
    app.drain()
    assert result.cancel()
    jobs.run_for(2 * HOUR)

    assert pipeline.seen == {"aside": "aside()", "bottom": None, "left": "left(top())", "right": None, "top": "top()"}
    assert sorted(pipeline.calls) == ["aside", "left", "top"]
    assert not jobs.records("pending")


def test_a_shielded_dag_runs_to_its_end(app, jobs):
    calls = []
    undo = app.task(lambda name: calls.append(name), name="undo").using(delay=10)

    @app.task
    def saga() -> None:
        job = current_job()
        with job.shield():
            job.dag("undo", {"a": undo.item("a"), "b": undo.item("b")}, after={"b": ["a"]})

    result = saga.enqueue()
    app.drain()
    result.cancel()
    jobs.run_for(20)

    assert calls == ["a", "b"]


def test_an_expired_node_fails_without_a_worker_for_its_queue(app, jobs):
    @app.task
    def parent() -> None:
        current_job().dag("etl", {"a": rota.JobSpec({}, name="remote", queue="unserved", expires=30)}, after={})

    result = parent.enqueue()
    jobs.run_for(30)

    assert result.record().state == "dead"


def test_a_node_that_expires_before_the_parent_suspends_fails_at_once(ticking):
    @ticking.task
    def parent() -> None:
        item = rota.JobSpec({}, name="remote", queue="unserved", expires=1e-6)
        current_job().dag("etl", {"a": item, "b": item}, after={"b": ["a"]})

    parent.enqueue()
    with pytest.raises(rota.ChildFailed, match="expired"):
        ticking.drain()


@pytest.mark.parametrize("new_name", ["day", "renamed"])
def test_results_keep_their_types_across_a_deployment(url, new_name):
    clock = TickingClock()

    def deploy(name):
        app = rota.App(url, clock=clock)

        @app.task(name=name)
        def day(number: int) -> date:
            return date(2030, 1, number)

        @app.task(name="parent")
        def parent() -> str:
            job = current_job()
            results = job.dag("etl", {"a": day.item(1), "b": lambda a: day.item(a.day + 1)}, after={"b": ["a"]})
            job.sleep("deployment", 60)
            return results["b"].strftime("%d")

        return app, parent

    app, parent = deploy("day")
    with closing(app):
        job_id = parent.enqueue().id
        app.drain()
        clock.advance(60)
        app, parent = deploy(new_name)
        with closing(app):
            app.drain()
            assert parent.get_result(job_id).get(wait=0) == "02"


MISTAKES = {
    "cycle": (lambda task: ({"a": task.item(), "b": task.item()}, {"a": ["b"], "b": ["a"]}), "the cycle 'a' -> 'b'"),
    "unknown dependency": (lambda task: ({"a": task.item()}, {"a": ["z"]}), "'z', which is not a node"),
    "unknown node": (lambda task: ({"a": task.item()}, {"z": ["a"]}), "'z', which is not a node"),
    "task": (lambda task: ({"a": task.item(), "b": task}, {}), "write its .item"),
    "value": (lambda task: ({"a": task.item(), "b": 5}, {"b": ["a"]}), "needs a job spec, got int"),
    "key": (lambda task: ({"a": task.item(), "b": task.using(unique_key="k").item()}, {"b": ["a"]}), "unique_key"),
    "text": (lambda task: ({"a": task.item(), "b": task.item()}, {"b": "a"}), "pass a list"),
    "set": (lambda task: ({"a": task.item(), "b": task.item()}, {"b": {"a"}}), "pass a list"),
    "list": (lambda task: ([task.item()], {}), "must be dicts"),
    "number": (lambda task: ({1: task.item()}, {}), "a node's name"),
    "size": (lambda task: ({str(number): task.item() for number in range(251)}, {}), "251 nodes, but the limit is 250"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_mistake_is_refused_before_any_node_starts(app, mistake):
    build, message = MISTAKES[mistake]
    child = app.task(lambda: None, name="child")

    @app.task
    def parent() -> None:
        nodes, after = build(child)
        current_job().dag("etl", nodes, after=after)

    with app.testing() as jobs:
        parent.enqueue()
        app.drain(raises=False)
        (record,) = jobs.records()

    assert (record.state, record.attempts) == ("dead", 1)
    assert message in record.last_error


def test_two_dags_cannot_share_a_name(app):
    child = app.task(lambda: None, name="child")

    @app.task
    def parent() -> None:
        for node in "ab":
            current_job().dag("etl", {node: child.item()}, after={})

    with app.testing():
        result = parent.enqueue()
        app.drain(raises=False)
        assert "'etl' is used twice" in result.record().last_error


@pytest.mark.parametrize("size", [0, 250])
def test_a_dag_can_be_empty_or_full(app, size):
    pipeline = Pipeline(app, {f"n{number}": [] for number in range(size)})
    with app.testing():
        result = pipeline.parent.enqueue()
        app.drain()
        assert len(result.get(wait=0)) == len(pipeline.calls) == size


def test_a_nodes_function_is_called_once_in_a_long_chain(app):
    built = []
    increment = app.task(lambda number: number + 1, name="increment")

    def build(number=0):
        built.append(number)
        return increment.item(number)

    @app.task
    def parent() -> int:
        after = {str(number): [str(number - 1)] for number in range(1, 20)}
        return current_job().dag("chain", dict.fromkeys(map(str, range(20)), build), after=after)["19"]

    with app.testing():
        result = parent.enqueue()
        app.drain()
        assert (result.get(wait=0), built) == (20, list(range(20)))


@pytest.mark.parametrize(
    ("name", "repeated"),
    [("etl/left", "bottom left"), ("etl/top", "bottom left right top"), ("etl", "aside bottom left right top")],
)
def test_a_rerun_repeats_only_a_nodes_descendants(ticking, name, repeated):
    """Contract: F22."""
    pipeline = Pipeline(ticking, DIAMOND)
    first = pipeline.parent.enqueue()
    ticking.drain()
    pipeline.calls = []
    second = pipeline.parent.get_result(ticking.store.rerun(first.id, from_step=name))
    ticking.drain()

    assert (second.get(wait=0), sorted(pipeline.calls)) == (first.get(wait=0), repeated.split())


@pytest.mark.parametrize("is_stored", [True, False])
def test_a_rerun_of_one_node_repeats_the_failed_ones_too(ticking, is_stored):
    """Contract: F22."""
    calls = []
    load = ticking.task(lambda name: calls.append(name) or 1 / (calls != ["good", "bad"]), name="load", max_attempts=1)

    @ticking.task
    def parent() -> bool:
        nodes = {name: load.item(name) for name in ("good", "bad")}
        try:
            results = current_job().dag("etl", nodes, after={}, errors="return" if is_stored else "raise")
        except rota.ChildFailed:
            return False
        return results["bad"] == 1

    first = parent.enqueue()
    ticking.drain(raises=False)
    second = parent.get_result(ticking.store.rerun(first.id, from_step="etl/good"))
    ticking.drain()

    assert (first.get(wait=0), second.get(wait=0), calls) == (False, True, ["good", "bad"] * 2)


def test_a_repair_from_a_node_keeps_the_unrelated_ones(ticking):
    """Contract: F17."""
    pipeline = Pipeline(ticking, DIAMOND)
    pipeline.broken = {"bottom"}
    result = pipeline.parent.enqueue()
    ticking.drain(raises=False)
    pipeline.broken, pipeline.calls = set(), []
    ticking.store.queue("default").redrive(ids=[result.id], from_step="etl/left")
    ticking.drain()

    assert (result.record().state, pipeline.calls) == ("done", ["left", "bottom"])


def test_a_dag_that_compensates_makes_a_repair_doubtful(ticking):
    """Contract: F17."""
    undo = ticking.task(lambda: None, name="undo")

    @ticking.task(max_attempts=1)
    def saga() -> None:
        job = current_job()
        job.step("book", lambda: None)
        try:
            job.step("pay", lambda: 1 / 0)
        except rota.StepFailed:
            with job.shield():
                job.dag("undo", {"book": undo.item()}, after={})
            raise

    result = saga.enqueue()
    ticking.drain(raises=False)

    with pytest.raises(ValueError, match="may have undone step 'book'"):
        ticking.store.queue("default").redrive(ids=[result.id], from_step="pay")
