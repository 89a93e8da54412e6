"""Which repairs need `force`, and the facts that workers store for them. Contract: F15, F17."""

import sqlite3
import threading
from contextlib import closing, nullcontext
from functools import partial

import pytest

import rota
from rota import current_job
from rota.admin._sync.repairs import RepairWorkflow
from rota.client.running_job import running_job
from rota.model.checkpoints import finished_work, split_digest
from rota.tasks.workflows import cancellation
from support.faults import Faults

from .test_repairs import APPROVED, Shop


@pytest.fixture
def shop(app, jobs):
    return Shop(app, jobs)


def refuses(shop, result, problem, **repair):
    steps = shop.queue.steps(result.id)
    with pytest.raises(ValueError, match=problem):
        shop.queue.redrive([result.id], **repair)
    assert (result.record().state, shop.queue.steps(result.id)) == ("dead", steps)


def finish(shop, result, **repair):
    assert shop.queue.redrive([result.id], **repair).ids == [result.id]
    shop.app.drain()
    return result.get(0)


def saga(shop, *names, shield=True):
    begun = []
    try:
        for name in names:
            begun.append(name)
            shop.step(name)
    except rota.Fail:
        with current_job().shield() if shield else nullcontext():
            for name in reversed(begun):
                shop.step(f"undo {name}")
        raise
    return "booked"


def crash(shop, name):
    """Take effect, and outlast the lease."""
    shop.clock.advance(3600 if name in shop.crashing else 0)
    return shop.call(name)


def kill_by_crash(shop, function, *names, **options):
    shop.crashing = names
    result = shop.app.task(name="flow", keep_done=10**8, **{"max_attempts": 1} | options)(function).enqueue()
    shop.app.drain(raises=False)
    assert result.record().worker_lost
    shop.crashing = ()
    return result


# Compensations


@pytest.mark.parametrize("shield", [True, False])
def test_saga_is_only_retried_from_its_first_undone_step(shop, shield):
    result = shop.kill(lambda: saga(shop, "room", "pay", shield=shield), "pay")

    refuses(shop, result, "'undo room' may have undone step 'room'.* force=True", from_step="pay")
    (remedy,) = shop.queue.explain(result.id).remedies
    assert (remedy.method, "may have undone step 'room'" in remedy.text) == (None, True)

    assert (finish(shop, result, from_step="room"), shop.calls["room"]) == ("booked", 2)


def test_force_keeps_the_work_before_a_saga(shop):
    result = shop.kill(lambda: [shop.step("validate"), saga(shop, "room", "pay")], "pay")
    refuses(shop, result, "may have undone step 'validate'", from_step="room")

    assert finish(shop, result, from_step="room", force=True) == ["validate1", "booked"]


@pytest.mark.parametrize(("broken", "name", "calls"), [(["undo room"], "undo pay", [2, 2]), ([], "undo room", [1, 2])])
def test_last_finished_compensation_is_repeated_without_a_question(shop, broken, name, calls):
    result = shop.kill(lambda: saga(shop, "room", "pay"), "pay", *broken)

    shop.queue.redrive([result.id], from_step=name)

    shop.app.drain(raises=False)
    assert [shop.calls[each] for each in ("room", "pay", "undo pay", "undo room")] == [1, 1, *calls]


def test_step_that_has_led_to_a_compensation_is_a_doubt(shop):
    def flow():
        shop.step("room")
        try:
            shop.step("pay")
        except rota.StepFailed:
            with current_job().shield():
                if shop.step("ask for credit") == "ask for credit1":
                    shop.step("undo room")
                    raise

    refuses(shop, shop.kill(flow, "pay"), "'undo room' may have undone step 'room'", from_step="ask for credit")


def test_compensation_for_an_error_that_is_not_stored_is_a_doubt(shop):
    def flow():
        shop.step("room")
        try:
            shop.call("live data")
        except rota.Fail:
            shop.step("undo room")
            raise

    result = shop.kill(flow, "live data")
    refuses(shop, result, "may have undone step 'room'", from_step="undo room")
    (remedy,) = shop.queue.explain(result.id).remedies
    assert (remedy.method, "step 'undo room' may have undone step 'room'" in remedy.text) == (None, True)


def test_explain_advises_a_redrive_that_finishes_a_cleanup(shop):
    def flow():
        shop.step("room")
        try:
            shop.call("live data")
        finally:
            shop.step("undo room")
            shop.step("apologize")

    (remedy,) = shop.queue.explain(shop.kill(flow, "live data", "apologize").id).remedies

    assert (remedy.method, remedy.name) == ("redrive", None)


def test_saga_inside_a_fallback_is_a_doubt(shop):
    def flow():
        try:
            shop.step("flight")
        except rota.StepFailed:
            shop.step("route")
            saga(shop, "train", "pay", shield=False)

    refuses(shop, shop.kill(flow, "flight", "pay"), "may have undone step 'route', step 'train'", from_step="pay")


def test_step_with_a_fallback_is_repeated_without_a_question(shop):
    def flow():
        first = shop.step("fetch")
        try:
            answer = shop.step("large")
        except rota.StepFailed:
            answer = shop.step("small")
        return [first, answer, shop.step("publish")]

    assert finish(shop, shop.kill(flow, "large", "publish"), from_step="large") == ["fetch1", "large2", "publish2"]


def parallel_saga(shop, call, limit):
    try:
        current_job().parallel({name: partial(call, name) for name in ("room", "pay")}, limit=limit)
    except rota.Fail:
        with current_job().shield():
            shop.step("undo")
        raise
    return "booked"


def test_parallel_saga_is_retried_from_all_of_its_steps(shop):
    result = shop.kill(lambda: parallel_saga(shop, shop.call, 1), "pay")
    refuses(shop, result, "first step that was undone. If that is a parallel step, name all", from_step="pay")

    assert (finish(shop, result, from_step=["room", "pay"]), shop.calls["room"]) == ("booked", 2)


def fail_together(shop, *also_broken):
    both = threading.Barrier(2, timeout=60)

    def call(name):
        both.wait()
        return shop.call(name)

    return shop.kill(lambda: parallel_saga(shop, call, 2), "room", "pay", *also_broken)


def test_step_that_the_job_got_past_is_a_doubt_while_another_is_open(shop):
    result = fail_together(shop, "undo")

    refuses(shop, result, "began step 'undo' after step 'pay'.* force=True", step="pay", value="by hand")


def test_plan_lists_a_sibling_that_failed_too(shop):
    result = fail_together(shop)

    plan = RepairWorkflow("default", result.id, from_steps=["room"]).plan(shop.app.store)

    assert plan.notes[0].startswith("This repeats step 'room', step 'undo', step 'pay'.")
    assert (finish(shop, result, from_step="room"), shop.calls["pay"]) == ("booked", 2)


# Parallel steps, signals, names and children


@pytest.mark.parametrize(
    ("names", "values"),
    [("a", ["a2", "b1", "c1"]), ("c", ["a1", "b1", "c2"]), (["c", "step:a"], ["a2", "b1", "c2"])],
)
def test_parallel_siblings_keep_their_values(shop, names, values):
    def flow():
        return [*current_job().parallel({name: partial(shop.call, name) for name in "abc"}, limit=1), shop.step("send")]

    assert finish(shop, shop.kill(flow, "send"), from_step=names) == [*values, "send2"]


def test_steps_stay_siblings_when_a_deployment_adds_one(shop):
    names = ["thumbnail", "charge"]

    def flow():
        current_job().parallel({name: partial(shop.call, name) for name in names}, limit=1)
        shop.step("send")

    result = shop.kill(flow, "charge")
    names.append("archive")
    shop.broken = {"send"}
    shop.queue.redrive([result.id])
    shop.app.drain(raises=False)
    shop.broken = set()

    finish(shop, result, from_step="thumbnail")

    assert shop.calls == {"thumbnail": 2, "charge": 2, "archive": 1, "send": 2}


def test_recorded_step_stays_a_sibling_without_a_digest_line(shop):
    """Release 0.2.0 would take that line for the digest of other arguments, and log a warning."""

    def flow():
        return [*current_job().parallel({name: partial(shop.call, name) for name in "ab"}, limit=1), shop.step("send")]

    result = shop.kill(flow, "b")
    shop.broken = {"send"}
    shop.queue.redrive([result.id], step="b", value="by hand")
    shop.app.drain(raises=False)
    shop.broken = set()

    assert shop.queue.context.engine.checkpoint_values(result.id, ["step:b"]) == ['"by hand"']
    assert finish(shop, result, from_step="a") == ["a2", "by hand", "send2"]


@pytest.fixture
def approved(shop):
    """A job that has died after its draft was approved."""

    def flow():
        return [shop.step("fetch"), shop.step("draft"), current_job().receive(APPROVED, timeout=60), shop.step("send")]

    shop.broken = {"send"}
    result = shop.app.task(flow, keep_done=60).enqueue()
    shop.app.drain()
    shop.clock.advance(1)
    result.send(APPROVED, True)
    shop.app.drain(raises=False)
    shop.broken = set()
    return result


def test_approval_of_repeated_work_is_kept_only_by_force(shop, approved):
    refuses(shop, approved, "signal 'approved' would be used again", from_step="draft")

    assert finish(shop, approved, from_step="draft", force=True) == ["fetch1", "draft2", True, "send2"]


def test_named_signal_is_awaited_again(shop, approved):
    shop.queue.redrive([approved.id], from_step=["draft", "signal:approved"])
    shop.app.drain()

    assert approved.send(APPROVED, False)
    shop.app.drain()
    assert approved.get(0) == ["fetch1", "draft2", False, "send2"]


def test_shared_name_needs_its_kind(shop):
    def flow():
        first = shop.step("cool")
        shop.clock.advance(0.001)  # PostgreSQL does not order checkpoints of the same time.
        current_job().sleep("cool", 0)
        return [first, shop.step("send")]

    result = shop.kill(flow, "send")
    refuses(shop, result, "share a name, so write 'step:cool' or 'sleep:cool'", from_step="cool")

    assert finish(shop, result, from_step="sleep:cool") == ["cool1", "send2"]


@pytest.mark.parametrize("from_step", [[], 5, ["charge", None]])
def test_from_step_needs_names(shop, from_step):
    refuses(shop, shop.kill(lambda: shop.step("charge"), "charge"), "a list of names, got", from_step=from_step)


def test_longest_name_takes_a_kind(shop):
    name = "n" * 255

    assert finish(shop, shop.kill(lambda: shop.step(name), name), from_step=f"step:{name}") == f"{name}2"


@pytest.mark.parametrize(
    ("broken", "is_doubt"), [({"pay"}, False), ({"pay", "undo room"}, True), ({"between"}, True), (set(), True)]
)
def test_child_whose_cleanup_is_to_come_is_a_doubt(shop, broken, is_doubt):
    @shop.app.task(queue="children", max_attempts=1)
    def child():
        saga(shop, "room", "pay")
        if "between" in broken:
            raise ConnectionError
        current_job().sleep("week", 10**6)

    shop.broken = broken
    result = shop.app.task(name="flow", expires=60)(lambda: current_job().gather("all", [child.item()])).enqueue()
    shop.app.drain(raises=False)
    shop.clock.advance(61)
    shop.queue.sweep_expired()

    with pytest.raises(ValueError, match="1 unfinished child job") if is_doubt else nullcontext():
        assert shop.queue.redrive([result.id], from_step="all").ids == [result.id]


def test_steps_without_facts_are_a_doubt_if_others_follow(shop):
    result = shop.kill(lambda: [shop.step(name) for name in ("fetch", "render", "archive", "send")], "send")
    engine = shop.queue.context.engine
    as_in_0_2_0 = {row.name: split_digest(row.value)[1] for row in engine.checkpoints([result.id], "step:")}
    engine.repair(engine.get(result.id), as_in_0_2_0)
    shop.broken = {"send"}
    shop.app.drain(raises=False)
    shop.broken = set()

    refuses(shop, result, "step 'archive' would run again too", from_step="render")

    assert finish(shop, result, from_step="archive") == ["fetch1", "render1", "archive2", "send3"]


# Recording a step


@pytest.mark.parametrize("max_attempts", [1, 3])
def test_only_the_interrupted_step_can_be_recorded(shop, max_attempts):
    def flow():
        first = shop.step("reserve")
        shop.clock.advance(0.001)  # PostgreSQL does not order checkpoints of the same time.
        return [first, current_job().step("charge card", crash, shop, "charge"), shop.step("ship")]

    result = kill_by_crash(shop, flow, "charge", max_attempts=max_attempts)
    assert [(step.name, step.state) for step in shop.queue.steps(result.id)] == [
        ("reserve", "done"),
        ("charge card", "failed"),
    ]
    for name in "charge", "ship":
        refuses(shop, result, "but it has step 'charge card'", step=name, value="x", force=True)

    assert finish(shop, result, step="charge card", value="by hand") == ["reserve1", "by hand", "ship1"]
    assert shop.calls["charge"] == max_attempts


def test_step_that_raised_cancelled_cannot_be_recorded_after_the_cleanup_began(shop):
    def flow():
        try:
            shop.step("room")
            current_job().step("pay", crash, shop, "pay")
        except rota.Cancelled:
            shop.step("undo room")
            shop.step("apologize")
            raise

    result = kill_by_crash(shop, flow, "pay")
    shop.broken = {"apologize"}
    result.cancel()
    shop.app.drain(raises=False)

    refuses(shop, result, "was cancelled at step 'pay'", step="pay", value="by hand", force=True)

    assert shop.queue.redrive([result.id], step="apologize", value="by hand").ids == [result.id]
    shop.app.drain()
    assert shop.queue.get_job(result.id) is None


def test_step_whose_value_cannot_be_stored_can_be_recorded(shop):
    result = shop.kill(lambda: current_job().step("charge", object))
    assert [(step.name, step.state) for step in shop.queue.steps(result.id)] == [("charge", "failed")]

    assert finish(shop, result, step="charge", value="by hand") == "by hand"


def test_step_without_a_trace_is_recorded_only_by_force(shop):
    result = shop.kill(lambda: [shop.step("reserve"), shop.call("lookup") and shop.step("charge")], "lookup")
    refuses(shop, result, "no trace of step 'charge'", step="charge", value="by hand")

    assert finish(shop, result, step="charge", value="by hand", force=True) == ["reserve1", "by hand"]


def test_running_step_is_not_shown_as_failed(shop):
    def look():
        return [step.state for step in shop.queue.steps(current_job().id)]

    result = shop.app.task(name="flow", max_attempts=1, keep_done=60)(lambda: current_job().step("a", look)).enqueue()
    shop.app.drain()

    assert result.get(0) == []


# The cost of the facts


@pytest.mark.parametrize(("max_attempts", "shield", "marks"), [(2, False, 0), (2, True, 5), (1, False, 5)])
def test_only_a_cleanup_or_a_last_attempt_writes_more(url, max_attempts, shield, marks):
    with rota.open(url) as store:
        faults, app = Faults(store), rota.App(store)

        @app.task(max_attempts=max_attempts)
        def flow():
            job = current_job()
            with job.shield() if shield else nullcontext():
                job.step("a", int)
                job.step("b", int)
                job.parallel({"c": int, "d": int}, limit=1)
                job.loop("e", lambda cursor: cursor - 1 or None, 3)

        flow.enqueue()
        app.drain()

    # The start of the workflow, four steps and three rounds.
    assert (faults.calls["save_checkpoints"], faults.calls["signal"]) == (8, marks)


@pytest.mark.parametrize(("event", "expected"), [("lost lease", [1]), ("cancellation", [])])
def test_step_does_not_begin_if_its_job_stops_while_the_mark_waits(url, event, expected):
    """After a lost lease, only the job's next run calls it."""
    with rota.open(url) as store:
        faults, app, calls = Faults(store), rota.App(store), []

        def stop(args):
            del faults.fails["signal"]
            if event == "lost lease":
                running_job.get().lost.set()
            else:
                result.cancel()

        result = app.task(name="flow", max_attempts=1)(lambda: current_job().step("charge", calls.append, 1)).enqueue()
        faults.fails["signal"] = stop
        app.drain(raises=False)

        assert ("signal" in faults.fails, calls) == (False, expected)


def test_early_signals_do_not_each_scan_the_checkpoints(shop, monkeypatch):
    signals, scans = [rota.Signal(f"part {number}", int) for number in range(20)], []
    monkeypatch.setattr(cancellation, "finished_work", lambda names: scans.append(1) or finished_work(names))
    result = shop.app.task(name="flow")(lambda: [current_job().receive(each, timeout=60) for each in signals]).enqueue()
    for signal in signals:
        result.send(signal, 1)

    shop.app.drain()

    assert len(scans) <= 2


@pytest.mark.parametrize("engine", ["sqlite"])
def test_marks_do_not_wait_for_the_tasks_own_lock(url, sqlite_file):
    with rota.open(url, busy_timeout=0.01) as store, closing(sqlite3.connect(sqlite_file)) as connection:
        app = rota.App(store)
        connection.execute("CREATE TABLE rooms (id)")

        @app.task(max_attempts=1)
        def flow():
            job = current_job()
            job.step("room", int)
            job.step("pay", int)
            connection.execute("INSERT INTO rooms VALUES (1)")
            job.receive(APPROVED, timeout=60)
            with job.shield():
                job.step("undo room", connection.commit)
            raise rota.Fail("undone")

        result = flow.enqueue()
        result.send(APPROVED, True)
        app.drain(raises=False)

        assert "undone" in result.record().last_error
        with pytest.raises(ValueError, match="'undo room' may have undone step 'room'"):
            store.queue("default").redrive([result.id], from_step="pay")


# Loops


def test_ending_a_loops_wait_starts_one_round(shop):
    def flow():
        current_job().loop("poll", lambda cursor: shop.call("poll") and (cursor - 1 or None), 3, interval=3600)

    result = shop.app.task(flow, keep_done=60).enqueue()
    assert not shop.queue.end_wait(result.id, "poll")

    for rounds in 1, 2:
        shop.app.drain()
        assert shop.calls["poll"] == rounds
        (remedy,) = shop.queue.explain(result.id).remedies
        assert (remedy.method, remedy.name) == ("end_wait", "poll")
        assert not shop.queue.end_wait(result.id, "other")
        assert shop.queue.end_wait(result.id, "poll")
        assert not shop.queue.end_wait(result.id, "poll")

    shop.app.drain()
    assert (result.record().state, shop.calls["poll"]) == ("done", 3)
