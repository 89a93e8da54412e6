"""Running a done workflow again from a step. Contract: F22."""

import asyncio
import itertools
from contextlib import closing
from functools import partial

import pytest

import rota
from rota import current_job

from .incidents import TickingClock

HOUR = 3600
approved = rota.Signal("approved", bool)
chat = rota.Inbox("chat", str)


@pytest.fixture
def app(url):
    with closing(rota.App(url, clock=TickingClock(), task_defaults={"keep_done": HOUR})) as app:
        yield app


class Calls(list):
    """A step's function, which returns how often its name has been passed."""

    def __call__(self, name: str) -> str:
        self.append(name)
        return f"{name} {self.count(name)}"


@pytest.fixture
def call():
    return Calls()


def finish(app, task, job_id=None):
    result = task.enqueue() if job_id is None else task.get_result(job_id)
    app.drain(raises=False)
    return result


def rerun(app, task, result, name, **options):
    return finish(app, task, app.store.rerun(result.id, from_step=name, **options))


@pytest.fixture
def write(app, call):
    fetch = app.task(lambda: call("fetch"), name="fetch")

    @app.task
    def write() -> list[str]:
        job = current_job()
        parts = [job.step("plan", call, "plan"), *job.gather("sources", [fetch.item()])]
        parts += job.parallel({name: partial(call, name) for name in ("text", "image")})
        return [*parts, job.step("layout", call, "layout")]

    return write


def test_a_new_job_keeps_the_earlier_steps_and_outlives_the_old_one(app, write):
    first = finish(app, write)
    second_id = app.store.rerun(first.id, from_step="text")
    assert first.get(wait=0) == ["plan 1", "fetch 1", "text 1", "image 1", "layout 1"]
    app.store.queue("default").purge(ids=[first.id])

    second = finish(app, write, second_id)
    assert second.get(wait=0) == ["plan 1", "fetch 1", "text 2", "image 1", "layout 2"]
    assert rerun(app, write, second, "sources").get(wait=0) == ["plan 1", "fetch 2", "text 3", "image 2", "layout 3"]


def test_the_order_of_many_copies_survives(app, call):
    names = [f"step {number * 37 % 150}" for number in range(150)]
    task = app.task(lambda: [current_job().step(name, call, name) for name in names], name="long")
    second = rerun(app, task, finish(app, task), names[-1])
    call.clear()
    rerun(app, task, second, names[100])

    assert call == names[100:]


def test_the_new_job_has_the_same_call_but_no_key_or_expiry(app):
    @app.task
    def report(day: int) -> None:
        current_job().step("build", lambda: None)

    options = {"group": "acme", "priority": 3, "headers": {"tenant": "acme"}, "unique_key": "k", "expires": 60}
    first = report.using(**options).enqueue(7)
    app.drain()
    new = app.store.get_job(app.store.rerun(first.id, from_step="build"))

    assert (new.payload, new.group, new.priority, new.headers["tenant"]) == ({"day": 7}, "acme", 3, "acme")
    assert (new.unique_key, new.expires_at, new.attempts) == (None, None, 0)


@pytest.mark.parametrize("is_early", [False, True])
@pytest.mark.parametrize(("name", "state"), [("draft", "pending"), ("publish", "done")])
def test_a_signal_is_kept_only_if_it_was_received_before_the_step(app, call, is_early, name, state):
    @app.task
    def article() -> None:
        job = current_job()
        job.step("draft", call, "draft")
        if job.receive(approved, timeout=HOUR):
            job.step("publish", call, "publish")

    first = article.enqueue()
    if not is_early:
        app.drain()
    first.send(approved, True)
    app.drain()

    assert rerun(app, article, first, name).record().state == state


def test_a_rerun_from_a_signal_that_was_sent_early_keeps_the_work_before_its_wait(app, call):
    paid = rota.Signal("paid", bool)

    @app.task
    def order() -> None:
        job = current_job()
        job.receive(paid, timeout=HOUR)
        job.step("charge", call, "charge")
        job.receive(approved, timeout=HOUR)
        job.step("ship", call, "ship")

    first = order.enqueue()
    first.send(approved, True), first.send(paid, True)
    app.drain()
    second = rerun(app, order, first, "approved")

    assert (second.send(paid, True), second.send(approved, True)) == (False, True)
    app.drain()
    assert call == ["charge", "ship", "ship"]


def test_a_signal_that_was_never_received_is_a_doubt(app, call):
    task = app.task(lambda: current_job().step("draft", call, "draft"), name="article")
    first = task.enqueue()
    first.send(approved, True)
    app.drain()

    with pytest.raises(ValueError, match=r"no record of when signal 'approved' was received.*force=True"):
        app.store.rerun(first.id, from_step="draft")
    assert rerun(app, task, first, "draft", force=True).get(wait=0) == "draft 2"


@pytest.fixture
def agent(app, call):
    @app.task(inbox=chat)
    def agent() -> list[str]:
        job, answers, turns = current_job(), [], itertools.count()
        while (message := job.receive(chat, timeout=HOUR)) != "bye":
            answers.append(job.step(f"turn {next(turns)}", call, message))
        if "crash" in call:
            raise rota.Fail("crashed")
        return answers

    return agent


def talk(app, result, *messages):
    assert all(result.send(chat, message, key=message) for message in messages)
    app.drain(raises=False)
    return result


def test_a_chat_branches_at_a_turn(app, agent):
    first = talk(app, agent.enqueue(), "a", "b", "c", "bye")
    second = rerun(app, agent, first, "turn 1")

    assert talk(app, second, "b", "d", "bye").get(wait=0) == ["a 1", "b 2", "d 1"]


def test_a_repair_from_a_message_forgets_the_later_ones_too(app, agent, call):
    """Contract: F17."""
    result = talk(app, agent.enqueue(), "a", "crash", "c", "bye")
    redrive = partial(app.store.queue("default").redrive, ids=[result.id], from_step="chat/1")

    with pytest.raises(ValueError, match="would be deleted too, because an inbox has no gaps"):
        redrive()
    redrive(force=True)
    call.clear()

    assert talk(app, result, "b", "bye").get(wait=0) == ["a 1", "b 1"]


@pytest.mark.parametrize("old", [1, 2])
def test_the_version_is_copied_only_with_steps(url, old):
    clock = TickingClock()

    def deploy(version):
        app = rota.App(url, clock=clock)

        @app.task(name="flow", version=version)
        def flow() -> int:
            job = current_job()
            job.step("first", lambda: None)
            job.step("second", lambda: None)
            return job.version

        return app, flow

    (before, old_flow), (after, flow) = deploy(old), deploy(3)
    with closing(before), closing(after):
        first = finish(before, old_flow)
        assert [rerun(after, flow, first, name).get(wait=0) for name in ("first", "second")] == [3, old]


def test_a_saga_that_has_undone_its_steps_must_start_before_them(app, call):
    @app.task
    def book() -> None:
        job = current_job()
        job.step("room", call, "room")
        try:
            with job.step_options(max_attempts=1):
                job.step("pay", lambda: 1 / (call.count("room") - 1))
        except rota.StepFailed:
            with job.shield():
                job.step("undo", call, "undo")

    first = finish(app, book)
    with pytest.raises(ValueError, match="may have undone step 'room'"):
        app.store.rerun(first.id, from_step="pay")

    assert (rerun(app, book, first, "room").record().state, call) == ("done", ["room", "undo", "room"])


def test_what_cannot_be_rerun_is_refused_without_a_new_job(app, write):
    queue, done = app.store.queue("default"), finish(app, write)
    (child,) = queue.jobs(name="fetch")
    dead = finish(app, app.task(lambda: 1 / 0, name="broken", max_attempts=1))
    pending = write.using(delay=HOUR).enqueue()
    refusals = {
        (done.id, "typo"): "has no step 'typo', but it has step 'plan'",
        (child.id, "plan"): f"rerun its parent, job {done.id}",
        (dead.id, "plan"): "is dead.*redrive it",
        (pending.id, "plan"): "is pending",
        (pending.id + 1, "plan"): "does not exist.*keep_done",
    }
    for (job_id, name), message in refusals.items():
        with pytest.raises(ValueError, match=message):
            app.store.rerun(job_id, from_step=name)

    assert [job.id for job in queue.jobs("pending")] == [pending.id]


def test_a_rerun_commits_with_its_transaction(app, write, call):
    first = finish(app, write)
    call.clear()
    with app.store.transaction() as tx:
        app.store.rerun(first.id, from_step="plan", tx=tx)
        tx.rollback()
    with app.store.transaction() as tx:
        app.store.rerun(first.id, from_step="layout", queue="default", tx=tx)
    app.drain()

    assert call == ["layout"]


def test_an_async_store_can_rerun(app, url, write):
    first = finish(app, write)

    async def main():
        async with rota.aopen(url, clock=app.store.session.controllable_clock) as store:
            return await store.rerun(first.id, from_step="layout")

    assert finish(app, write, asyncio.run(main())).get(wait=0)[-2:] == ["image 1", "layout 2"]
