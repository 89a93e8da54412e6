"""A job whose arguments do not fit waits for a day, and then makes way for correct ones. Contract: K10."""

import pytest

import rota

HOUR, DAY = 3600, 86_400


@pytest.fixture
def ran():
    return []


@pytest.fixture(params=["sync", "async", "microbatch"])
def sync(request, app, ran):
    def sync(account: int) -> None:
        ran.append(account)

    async def asynchronous(account: int) -> None:
        ran.append(account)

    def batch(accounts: list[int]) -> None:
        ran.extend(accounts)

    if request.param == "microbatch":
        return app.microbatch(size=1, name="sync")(batch)
    return app.task(name="sync")(sync if request.param == "sync" else asynchronous)


def mistyped(task):
    return dict.fromkeys(task.item(1).payload, "one")


def state_after(app, jobs, job_id, seconds):
    jobs.clock.advance(seconds)
    app.drain(raises=False)
    return jobs.store.queue().get_job(job_id).state


@pytest.mark.parametrize("delay", [0, 7 * DAY])
def test_the_day_starts_with_the_wait(app, jobs, sync, delay):
    job_id = jobs.store.queue().enqueue(mistyped(sync), name="sync", delay=delay)

    states = [state_after(app, jobs, job_id, seconds) for seconds in (delay, HOUR, 22 * HOUR, 2 * HOUR)]

    assert states == ["pending", "pending", "pending", "dead"]


def test_a_redriven_job_gets_another_day(app, jobs, sync):
    job_id = jobs.store.queue().enqueue(mistyped(sync), name="sync")
    assert [state_after(app, jobs, job_id, seconds) for seconds in (0, 25 * HOUR)] == ["pending", "dead"]

    jobs.store.queue().redrive([job_id])

    states = [state_after(app, jobs, job_id, seconds) for seconds in (0, 23 * HOUR, 2 * HOUR)]
    assert states == ["pending", "pending", "dead"]


def test_a_mistyped_job_lets_go_of_its_key_and_its_schedule(app, jobs, sync, ran):
    dead = []
    app.on_dead(lambda job, error: dead.append(job.id))
    jobs.store.queue().enqueue(mistyped(sync), name="sync", unique_key="account-1")
    jobs.store.schedules.put("sync", 6 * HOUR, rota.JobSpec(mistyped(sync), name="sync"), overlap="skip")

    def run_for(hours):
        for _ in range(hours // 6):
            jobs.clock.advance(6 * HOUR)
            sync.using(unique_key="account-1").enqueue(1)
            app.drain(raises=False)

    run_for(6)
    jobs.store.schedules.put("sync", 6 * HOUR, sync.item(2), overlap="skip")
    run_for(18)
    assert (ran, dead) == ([], [])

    run_for(18)
    assert (set(ran), len(dead)) == ({1, 2}, 2)


def test_a_replacement_does_not_inherit_the_wait(app, jobs, sync):
    """No worker has tried the new arguments, which may be those of a newer release."""
    queue, payload = jobs.store.queue(), sync.item(1).payload
    job_id = queue.enqueue(mistyped(sync), name="sync", unique_key="k")
    assert state_after(app, jobs, job_id, 0) == "pending"

    queue.enqueue(payload | {"region": "eu"}, name="sync", unique_key="k", on_conflict="replace", delay=7 * DAY)

    reason = queue.explain(job_id).reason
    assert ("fit" in reason, state_after(app, jobs, job_id, 7 * DAY)) == (False, "pending")


def test_a_job_that_expired_while_it_waited_gets_another_day_from_a_redrive(app, jobs, sync):
    queue = jobs.store.queue()
    job_id = queue.enqueue(mistyped(sync), name="sync", expires=HOUR)
    assert state_after(app, jobs, job_id, 0) == "pending"
    jobs.clock.advance(2 * DAY)
    assert queue.sweep_expired() == 1

    queue.redrive([job_id])

    assert state_after(app, jobs, job_id, 0) == "pending"
