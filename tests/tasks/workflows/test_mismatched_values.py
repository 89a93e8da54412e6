"""Workflows with a stored value that does not fit their code, and their ways out. Contract: F4, F7, F9, F16, F17."""

import dataclasses
import json
import uuid

import pydantic
import pytest

import rota
from rota import current_job
from rota.testing import ManualClock
from support.faults import Faults

GO = rota.Signal("go", bool)
YEAR = 365 * 86_400


class Verdict(pydantic.BaseModel):
    ok: bool
    warning: str | None = None


class CommentedVerdict(Verdict):
    comment: str = ""


class Rollout:
    """Runs one job of the task "order" with any release. `define(app, *release)` returns that task's function."""

    def __init__(self, store, clock):
        self.store, self.clock, self.queue = store, clock, store.queue("default")
        self.effects, self.dead = [], []

    def start(self, define, *release):
        self._define = define
        self.id = self.queue.enqueue({}, name="order", keep_done=YEAR)
        self.run(*release)

    def run(self, *release, times=1):
        app = rota.App(self.store)
        app.task(self._define(app, *release), name="order", max_attempts=3)
        app.on_dead(lambda job, error: self.dead.append(job.id))
        for _ in range(times):
            self.clock.advance(600)
            app.drain(raises=False)
        return self.job and self.job.state

    @property
    def job(self):
        return self.queue.get_job(self.id)

    def check_waits(self, *words):
        explanation = self.queue.explain(self.id)
        assert (self.job.state, self.job.attempts, self.dead) == ("pending", 0, [])
        assert "fit" in explanation.reason
        assert [word for word in words if word not in f"{explanation.reason} {explanation.advice}"] == []


@pytest.fixture
def rollout(url):
    clock = ManualClock()
    with rota.open(url, clock=clock) as store:
        yield Rollout(store, clock)


def start_saga(rollout, source):
    """Store a string that an `int` does not fit, in the step, signal or gather "charge". Then wait for `GO`."""

    def define(app, receipt):
        def charge() -> receipt:
            rollout.effects.append("charge")
            return 1 if receipt is int else "ch_1"

        child = app.task(charge)
        read = {
            "step": lambda: current_job().step("charge", charge),
            "signal": lambda: current_job().receive(rota.Signal("charge", receipt), timeout=10 * YEAR),
            "gather": lambda: current_job().gather("charge", [child.item()])[0],
        }[source]

        def order():
            value = read()
            try:
                current_job().receive(GO, timeout=10 * YEAR)
            except rota.Cancelled:
                current_job().step("refund", rollout.effects.append, f"refund {value}")
                raise
            return value

        return order

    rollout.start(define, int | str)
    if source == "signal":
        rollout.effects.append("charge")
        assert rollout.queue.signal(rollout.id, "charge", "ch_1")
        rollout.run(int | str)


SOURCES = pytest.mark.parametrize("source", ["step", "signal", "gather"])


@SOURCES
def test_a_value_outlasts_older_workers_for_any_time(rollout, source):
    start_saga(rollout, source)
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int, times=4)
    rollout.clock.advance(YEAR)
    rollout.run(int)
    rollout.check_waits(source, "charge")

    assert rollout.run(int | str) == "done"
    assert (rollout.job.result, rollout.effects) == ("ch_1", ["charge"])


@SOURCES
def test_a_cancelled_saga_waits_for_a_worker_that_can_refund(rollout, source):
    start_saga(rollout, source)
    assert rollout.queue.request_cancel(rollout.id)
    rollout.run(int, times=4)
    rollout.check_waits(f"without its cleanup with cancel({rollout.id})")

    assert rollout.run(int | str) is None
    assert rollout.effects == ["charge", "refund ch_1"]


def test_a_cancelled_saga_refunds_once_an_operator_supplies_its_value(rollout):
    start_saga(rollout, "step")
    assert rollout.queue.request_cancel(rollout.id)
    rollout.run(int)

    with pytest.raises(ValueError, match="cancelled"):
        rollout.queue.redrive([rollout.id], from_step="charge")
    assert rollout.queue.redrive([rollout.id], step="charge", value=7).ids == [rollout.id]

    assert (rollout.run(int), rollout.effects) == (None, ["charge", "refund 7"])


@pytest.mark.parametrize("source", ["step", "gather"])
def test_a_value_that_will_never_fit_is_computed_again(rollout, source):
    start_saga(rollout, source)
    rollout.queue.run_now(rollout.id)
    rollout.run(int)
    (remedy,) = [remedy for remedy in rollout.queue.explain(rollout.id).remedies if remedy.method == "redrive"]

    assert rollout.queue.redrive([rollout.id]).ids == []
    assert rollout.queue.redrive([remedy.job], from_step=remedy.name).ids == [rollout.id]

    assert rollout.queue.explain(rollout.id).claimable
    rollout.queue.signal(rollout.id, "go", True)
    assert (rollout.run(int), rollout.job.result, rollout.effects) == ("done", 1, ["charge"] * 2)


def test_explain_offers_no_repair_that_would_reuse_a_signal(rollout):
    start_saga(rollout, "step")
    rollout.clock.advance(1)
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int)

    explanation = rollout.queue.explain(rollout.id)

    assert [remedy.method for remedy in explanation.remedies if remedy.method] == ["run_now", "record_step"]
    assert "the value of signal 'go' would be used again" in explanation.advice


def test_an_operators_value_that_does_not_fit_fails_the_job_and_can_be_corrected(rollout):
    start_saga(rollout, "step")
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int)

    rollout.queue.redrive([rollout.id], step="charge", value="seven")
    assert (rollout.run(int, times=3), rollout.dead) == ("dead", [rollout.id])

    rollout.queue.redrive([rollout.id], step="charge", value=7)
    assert (rollout.run(int), rollout.job.result, rollout.effects) == ("done", 7, ["charge"])


def test_an_operators_value_that_the_job_has_read_cannot_be_replaced(rollout):
    """Not even if the job's error sounds like a mismatch."""

    def define(app, receipt):
        def charge() -> receipt:
            return "ch_1"

        def order():
            current_job().step("charge", charge)
            current_job().receive(GO, timeout=YEAR)
            raise rota.Fail("the stored value of step 'charge' does not match its annotation")

        return order

    rollout.start(define, str)
    rollout.queue.signal(rollout.id, "go", True)
    for value in "seven", 7:
        rollout.run(int, times=3)
        assert rollout.queue.redrive([rollout.id], step="charge", value=value).ids == [rollout.id]
    assert rollout.run(int) == "dead"

    with pytest.raises(ValueError, match="already done"):
        rollout.queue.redrive([rollout.id], step="charge", value=8)


def test_a_worker_that_crashes_before_its_release_leaves_no_wait_behind(rollout):
    faults = Faults(rollout.store)

    def define(app, receipt):
        def charge() -> receipt:
            return "ch_1"

        def order():
            current_job().step("charge", charge)
            current_job().receive(GO, timeout=YEAR)
            raise rota.Snooze(YEAR)

        return order

    rollout.start(define, str)
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int)
    faults.fail_times("settle", 1, KeyboardInterrupt())
    with pytest.raises(KeyboardInterrupt):
        rollout.run(int)
    assert rollout.job.state == "processing"

    assert rollout.run(str) == "pending"

    assert "fit" not in rollout.queue.explain(rollout.id).reason
    assert rollout.queue.redrive([rollout.id], from_step="charge").ids == []


def test_a_misspelled_step_is_not_recorded_in_a_job_that_waits(rollout):
    start_saga(rollout, "step")
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int)

    with pytest.raises(ValueError, match="no failed step 'chrage', but it has step 'charge'"):
        rollout.queue.redrive([rollout.id], step="chrage", value=7)


def test_explain_still_names_the_value_once_the_job_is_due(rollout):
    start_saga(rollout, "step")
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int)
    rollout.clock.advance(600)

    explanation = rollout.queue.explain(rollout.id)

    assert explanation.claimable
    assert "step 'charge' did not fit" in explanation.advice
    assert f"redrive([{rollout.id}], step='charge', value=value)" in explanation.advice


def test_a_step_that_an_operator_has_supplied_keeps_its_place_in_the_timeline(rollout):
    """Otherwise, running the job again from a later step charges again."""

    def define(app, receipt):
        def perform(effect) -> receipt:
            rollout.clock.advance(1)
            rollout.effects.append(effect)
            return 1 if receipt is int else effect

        def order():
            receipts = [current_job().step(name, perform, name) for name in ("charge", "label")]
            current_job().receive(GO, timeout=YEAR)
            return receipts

        return order

    rollout.start(define, str)
    rollout.queue.signal(rollout.id, "go", True)
    for repair in {"step": "charge", "value": 7}, {"from_step": "label", "force": True}:
        rollout.run(int)
        assert rollout.queue.redrive([rollout.id], **repair).ids == [rollout.id]

    assert rollout.run(int) == "done"
    assert (rollout.effects, rollout.job.result) == (["charge", "label", "label"], [7, 1])


def test_a_workflow_that_fits_again_cannot_be_repaired(rollout):
    start_saga(rollout, "step")
    rollout.queue.run_now(rollout.id)
    rollout.run(int)
    rollout.run(int | str)

    assert "'go'" in rollout.queue.explain(rollout.id).reason
    assert rollout.queue.redrive([rollout.id], step="charge", value=7).ids == []
    assert rollout.queue.redrive([rollout.id], from_step="charge").ids == []


def test_a_signal_with_a_new_field_waits_for_a_worker_that_has_it(rollout):
    def define(app, verdict):
        return lambda: current_job().receive(rota.Signal("verdict", verdict), timeout=YEAR).comment

    rollout.start(define, Verdict)
    rollout.queue.signal(rollout.id, "verdict", {"ok": True, "comment": "fine"})
    rollout.run(Verdict, times=4)
    rollout.check_waits("verdict", "comment", "rota signal")

    assert not rollout.queue.signal(rollout.id, "verdict", {"ok": False})
    assert (rollout.run(CommentedVerdict), rollout.job.result) == ("done", "fine")


def test_a_parent_drops_a_new_field_of_its_childs_result(rollout):
    def define(app, verdict):
        @app.task
        def review() -> verdict:
            return verdict(ok=True, comment="fine")

        def order():
            (result,) = current_job().gather("reviews", [review.item()])
            current_job().receive(GO, timeout=YEAR)
            return result.model_dump()

        return order

    rollout.start(define, CommentedVerdict)
    rollout.queue.signal(rollout.id, "go", True)

    assert (rollout.run(Verdict), rollout.job.result) == ("done", {"ok": True, "warning": None})


@pytest.mark.parametrize("errors", ["raise", "return"])
def test_a_parent_waits_if_a_newer_worker_has_run_its_child(rollout, errors):
    def define(app, amount):
        @app.task(queue="prices")
        def price() -> amount:
            rollout.effects.append("price")
            return 5.5

        return lambda: current_job().gather("prices", [price.item()], errors=errors)

    rollout.store.queue("prices").pause()
    rollout.start(define, int)
    rollout.queue.pause()
    rollout.store.queue("prices").resume()
    rollout.run(float)
    rollout.queue.resume()
    rollout.run(int, times=4)
    rollout.check_waits("gather", "prices")

    assert (rollout.run(float), rollout.job.result, rollout.effects) == ("done", [5.5], ["price"])


@pytest.mark.parametrize("call", ["step", "parallel", "receive"])
def test_a_sagas_catch_all_does_not_compensate_for_a_value_that_does_not_fit(rollout, call):
    def define(app, receipt):
        def charge() -> receipt:
            return "ch_1"

        def order():
            job = current_job()
            try:
                if call == "receive":
                    job.receive(rota.Signal("charge", receipt), timeout=YEAR)
                else:
                    job.step("charge", charge) if call == "step" else job.parallel({"charge": charge})
                job.receive(GO, timeout=YEAR)
            except Exception:
                job.step("refund", rollout.effects.append, "refund")
                raise

        return order

    rollout.start(define, str)
    rollout.queue.signal(rollout.id, "charge", "ch_1")
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int, times=2)
    rollout.check_waits("charge")

    assert (rollout.run(str), rollout.effects) == ("done", [])


def test_an_async_workflow_waits_too(rollout):
    def define(app, receipt):
        async def charge() -> receipt:
            return "ch_1"

        async def order():
            value = await current_job().astep("charge", charge)
            await current_job().areceive(GO, timeout=YEAR)
            return value

        return order

    rollout.start(define, str)
    rollout.queue.signal(rollout.id, "go", True)
    rollout.run(int, times=4)
    rollout.check_waits("charge")

    assert (rollout.run(str), rollout.job.result) == ("done", "ch_1")


def test_waits_between_attempts_do_not_give_a_failing_step_more(rollout):
    def ship():
        rollout.effects.append("ship")
        raise ConnectionError

    def define(app, payment):
        def order():
            current_job().receive(rota.Signal("paid", payment), timeout=YEAR)
            current_job().step("ship", ship)

        return order

    rollout.start(define, int)
    rollout.queue.signal(rollout.id, "paid", "payment-1")

    states = [rollout.run(payment) for payment in [int, int | str] * 3]

    assert (states, rollout.effects) == (["pending"] * 5 + ["dead"], ["ship"] * 3)


def test_a_loop_over_live_data_may_skip_its_stored_steps(rollout):
    """The retry never reaches "key 1", although "key 3" makes the same call."""
    unpaid, outages = [1, 2, 3], [ConnectionError()]

    def pay(invoice, key):
        if invoice == 2 and outages:
            raise outages.pop()
        unpaid.remove(invoice)
        rollout.effects.append((invoice, key))

    def order():
        for invoice in unpaid.copy():
            current_job().step(f"pay {invoice}", pay, invoice, current_job().step(f"key {invoice}", uuid.uuid4))

    rollout.start(lambda app: order)

    assert rollout.run() == "done"
    assert [invoice for invoice, _ in rollout.effects] == [1, 2, 3]
    assert len({key for _, key in rollout.effects}) == 3


# The fields of a gather's items


def start_gather(rollout, *release):
    """A release is a class and the arguments of each item."""

    def define(app, line, *items):
        @app.task
        def reserve(lines: list[line]) -> int:
            rollout.effects.append(lines[0].sku)
            return lines[0].sku

        def order():
            skus = current_job().gather("reserve", [reserve.item([line(**item)]) for item in items])
            current_job().receive(GO, timeout=YEAR)
            return skus

        return order

    rollout.start(define, *release)
    rollout.queue.signal(rollout.id, "go", True)


def make_line(**defaults):
    return dataclasses.make_dataclass("Line", [("sku", int), *((name, int, value) for name, value in defaults.items())])


ONE, TWO = {"sku": 1}, {"sku": 2}
OPTIONS = [f"option_{number}" for number in range(24)]


def test_a_gather_ignores_new_fields_among_many_with_defaults(rollout):
    start_gather(rollout, make_line(**{name: 0 for index, name in enumerate(OPTIONS) if index % 5}), ONE, TWO)

    assert rollout.run(make_line(**dict.fromkeys(OPTIONS, 0)), ONE, TWO) == "done"
    assert (rollout.job.result, rollout.effects) == ([1, 2], [1, 2])


@pytest.mark.parametrize(
    "release",
    [
        pytest.param((make_line(), ONE, TWO), id="removed"),
        pytest.param((make_line(quantity=1), ONE, TWO), id="renamed"),
        pytest.param((make_line(count=1, gift=0), ONE | {"gift": 1}, TWO), id="added and set"),
    ],
)
def test_a_gather_with_other_fields_waits(rollout, release):
    start_gather(rollout, make_line(count=1), ONE, TWO)
    rollout.run(*release, times=4)
    rollout.check_waits("gather", "reserve")

    assert rollout.run(make_line(count=1), ONE, TWO) == "done"
    assert (rollout.job.result, rollout.effects) == ([1, 2], [1, 2])


@pytest.mark.parametrize(
    "items", [[TWO, ONE], [ONE, TWO | {"count": 2}], [ONE, TWO, TWO]], ids=["swapped", "edited", "one more"]
)
def test_a_gather_with_the_same_fields_and_other_items_dies(rollout, items):
    start_gather(rollout, make_line(count=1), ONE, TWO)

    assert (rollout.run(make_line(count=1), *items), rollout.effects) == ("dead", [1, 2])
    assert "different items" in rollout.job.last_error


@pytest.mark.parametrize(("gift", "state"), [(False, "done"), (True, "dead")])
def test_a_gather_whose_items_set_another_field_of_the_same_model(rollout, gift, state):
    """A model stores only the fields that are set. No release has changed it, so there is none to wait for."""
    line = pydantic.create_model("Line", sku=(int, ...), gift=(bool, False))
    start_gather(rollout, line, ONE, TWO)

    assert rollout.run(line, ONE, TWO | {"gift": gift}) == state


def test_a_gather_ignores_a_new_field_of_a_renamed_class(rollout):
    """Each change is harmless on its own, since a payload does not name its class."""
    start_gather(rollout, make_line(count=1), ONE, TWO)
    renamed = make_line(count=1, gift=0)
    renamed.__name__ = renamed.__qualname__ = "OrderLine"

    assert rollout.run(renamed, ONE, TWO) == "done"


class KeyRing:
    """Writes with its last key, and reads with any of them."""

    def __init__(self, *keys):
        self.keys = keys

    def encode(self, value):
        return json.dumps([self.keys[-1], value])

    def decode(self, text):
        key, value = json.loads(text)
        if key not in self.keys:
            raise LookupError(f"unknown key {key}")
        return value


@SOURCES
def test_a_value_that_only_a_newer_codec_decodes_waits_for_that(tmp_path, source):
    clock, url = ManualClock(), f"sqlite:///{tmp_path}/jobs.db?durability=normal"
    with rota.open(url, clock=clock, codec=KeyRing(1)) as old, rota.open(url, clock=clock, codec=KeyRing(1, 2)) as new:
        rollout = Rollout(new, clock)
        rollout.queue.enqueue = old.queue("default").enqueue
        start_saga(rollout, source)
        rollout.queue.signal(rollout.id, "go", True)

        rollout.store = old
        rollout.run(str, times=4)
        rollout.check_waits(source, "unknown key 2")

        rollout.store = new
        assert (rollout.run(str), rollout.job.result) == ("done", "ch_1")
