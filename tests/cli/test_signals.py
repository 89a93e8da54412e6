"""How `rota signal` checks a value, and when it replaces one. Contract: F7, F14."""

import pytest

import rota
from rota import current_job

# Signals are recorded for the whole process, so no other test uses these names.
REVIEWS = """
import pydantic, rota

def needs_a_worker(value):
    raise RuntimeError("no database")

class Verdict(pydantic.BaseModel):
    ok: bool

class Account(pydantic.BaseModel):
    id: int
    _exists = pydantic.field_validator("id")(needs_a_worker)

app = rota.App()
signals = [
    rota.Signal("review flag", bool),
    rota.Signal("review verdict", Verdict),
    rota.Signal("review account", Account),
    rota.Signal("review score", int),
    rota.Signal("review score", list[int]),
]
app.task(name="review")(lambda: None)
"""


@pytest.fixture
def send(shell, run_here):
    """A function that signals a new job with the app loaded. It returns the result, and whether a value is stored."""
    (shell.directory / "reviews.py").write_text(REVIEWS)

    def send(name, *arguments):
        with shell.open() as store:
            job_id = store.queue("default").enqueue({}, name="review")
            result = run_here("signal", str(job_id), name, *arguments, "--early", "--app", "reviews")
            return result, not store.queue("default").signal(job_id, name, None)

    return send


@pytest.mark.parametrize(
    ("name", "value", "word"),
    [
        ("review flag", '"yes"', "bool"),
        ("review verdict", '{"ok": true, "comment": ""}', "comment"),
        ("review score", '"high"', "int"),
    ],
)
def test_a_value_that_fits_no_type_of_its_name_needs_force(send, name, value, word):
    result, is_stored = send(name, value)
    assert (bool(result.code), is_stored) == (True, False)
    assert word in result.err
    assert "--force" in result.err

    result, is_stored = send(name, value, "--force")
    assert (result.code, is_stored) == (0, True)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        pytest.param("review flag", "true", id="its type"),
        pytest.param("review score", "1", id="the first of two types"),
        pytest.param("review score", "[1]", id="the second of two types"),
        pytest.param("review note", '"anything"', id="an unknown name"),
        pytest.param("review account", '{"id": 1}', id="a validator that needs a worker"),
    ],
)
def test_any_other_value_is_sent(send, name, value):
    result, is_stored = send(name, value)

    assert (result.code, is_stored) == (0, True), result.err


class Order:
    """A workflow that receives "paid" and "address", and then ships and waits for "go"."""

    def __init__(self, cli, store):
        self.cli, self.queue, self.app = cli, store.queue("default"), rota.App(store)
        self.payment, self.shipped = int, []
        self.result = self.app.task(name="order", keep_done=60)(lambda: self._order()).enqueue()
        self.app.drain()

    def _order(self):
        payment = current_job().receive(rota.Signal("paid", self.payment), timeout=3600)
        address = current_job().receive(rota.Signal("address", str), timeout=3600)
        current_job().step("ship", self.shipped.append, address)
        current_job().receive(rota.Signal("go", bool), timeout=3600)
        return [payment, address]

    def run(self, **signals):
        for name, value in signals.items():
            assert self.queue.signal(self.result.id, name, value)
        self.queue.run_now(self.result.id)
        self.app.drain(raises=False)

    def signal(self, *arguments):
        return self.cli("signal", str(self.result.id), *arguments)


@pytest.fixture
def order(cli, store):
    return Order(cli, store)


def test_only_the_signal_that_does_not_fit_is_replaced_and_only_by_an_operator(order):
    order.run(paid="payment-1", address="Elm St", go=True)

    assert not order.result.send(rota.Signal("paid", int), 1)
    assert order.signal("address", '"Oak St"').code
    assert order.signal("address", '"Oak St"', "--force").code
    assert order.signal("paid", "2").code == 0

    order.app.drain()
    assert order.result.get(0) == [2, "Elm St"]


def test_a_replacement_that_does_not_fit_is_replaced_in_turn(order):
    order.run(paid="payment-1", address="Elm St", go=True)

    for value in '"payment-2"', "3":
        assert order.signal("paid", value).code == 0
        order.app.drain(raises=False)

    assert order.result.get(0) == [3, "Elm St"]


def test_replacing_a_signal_that_later_work_has_used_needs_force(order, store):
    order.payment = int | str
    order.run(paid="payment-1", address="Elm St")
    order.payment = int
    order.run(go=True)

    refusal = order.signal("paid", "2")
    assert refusal.code
    assert "--force" in refusal.err
    order.run()
    assert order.result.record().state == "pending"

    assert order.signal("paid", "2", "--force").code == 0
    order.app.drain()
    assert (order.result.get(0), order.shipped) == ([2, "Elm St"], ["Elm St"])
    assert ["--force" in entry.command for entry in store.audit_log()] == [True]


def test_a_signal_is_final_once_a_worker_has_read_it(order):
    order.run(paid="payment-1", address="Elm St")
    order.payment = int | str
    order.run()

    assert order.signal("paid", "2", "--force").code

    order.run(go=True)
    assert order.result.get(0) == ["payment-1", "Elm St"]


def test_a_dead_jobs_signal_is_replaced_only_after_a_redrive(order):
    order.run(paid="payment-1", address="Elm St", go=True)
    order.queue.run_now(order.result.id)
    assert order.queue.claim_one().fail("stuck")

    assert order.signal("paid", "2", "--force").code

    order.queue.redrive([order.result.id])
    order.run()
    assert order.signal("paid", "2").code == 0
    order.app.drain()
    assert order.result.get(0) == [2, "Elm St"]
