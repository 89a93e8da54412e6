"""Repairing dead workflows, and redriving their children along with them."""

from collections import Counter
from datetime import timedelta
from typing import Any

import pytest

import rota
from rota import current_job
from rota.engines.memory import batches
from rota.model.checkpoints import WAKE_TASK

APPROVED = rota.Signal("approved", bool)


class Shop:
    """Counts the calls of steps and children, and fails those that are `broken`."""

    def __init__(self, app: rota.App, jobs: Any) -> None:
        self.app, self.clock, self.queue = app, jobs.clock, jobs.store.queue("default")
        self.calls = Counter[str]()
        self.broken: set[str] = set()
        self.page = app.task(name="page", queue="pages", max_attempts=1)(lambda name: self.call(name))

    def call(self, name: str) -> str:
        self.clock.advance(0.001)
        self.calls[name] += 1
        if name in self.broken:
            raise rota.Fail(f"{name} is down")
        return f"{name}{self.calls[name]}"

    def step(self, name: str) -> str:
        return current_job().step(name, self.call, name)

    def gather(self, *names: str) -> list[str]:
        return current_job().gather("pages", [self.page.item(name) for name in names])

    def kill(self, function: Any, *broken: str) -> Any:
        """Run a workflow until it dies of some calls, which then work again."""
        self.broken = set(broken)
        result = self.app.task(name="flow", keep_done=10**8)(function).enqueue()
        self.app.drain(raises=False)
        assert result.record().state == "dead"
        self.broken = set()
        return result


@pytest.fixture
def shop(app: rota.App, jobs: Any) -> Shop:
    return Shop(app, jobs)


def test_step_done_by_hand_is_not_called_again(shop: Shop) -> None:
    """Contract: F17."""
    result = shop.kill(lambda: [shop.step(name) for name in ("reserve", "charge", "ship")], "charge")
    for name, problem in ("chrage", "but it has step 'charge'"), ("reserve", "already done"):
        with pytest.raises(ValueError, match=problem):
            shop.queue.redrive([result.id], step=name, value="x")
    assert shop.queue.redrive([result.id], step="charge", value="dry", dry_run=True).ids == [result.id]

    assert shop.queue.redrive([result.id], step="charge", value="by hand").ids == [result.id]

    assert shop.queue.redrive([result.id], step="charge", value="twice").ids == []
    shop.app.drain()
    assert result.get(0) == ["reserve1", "by hand", "ship1"]
    assert shop.calls["charge"] == 1


def test_recorded_value_that_cannot_be_read_can_be_replaced(shop: Shop) -> None:
    """Contract: F17."""
    result = shop.kill(lambda: shop.step("charge"), "charge")
    shop.queue.redrive([result.id], step="charge", value=["no string"])
    while result.record().state != "dead":
        shop.queue.run_now(result.id)
        shop.app.drain(raises=False)

    shop.queue.redrive([result.id], step="charge", value="fixed")

    shop.app.drain()
    assert result.get(0) == "fixed"


def test_from_step_repeats_everything_later_except_signals(shop: Shop) -> None:
    """Contract: F17."""

    def flow() -> list[Any]:
        values: list[Any] = [shop.step("zero"), shop.step("render"), shop.gather("p")]
        shop.clock.advance(0.001)
        values.append(current_job().receive(APPROVED, timeout=60))
        current_job().sleep("embargo", 10)
        return [*values, shop.step("archive"), shop.step("publish")]

    shop.broken = {"publish"}
    result = shop.app.task(flow).enqueue()
    result.send(APPROVED, True)
    for _ in range(2):
        shop.app.drain(raises=False)
        shop.clock.advance(10)
    shop.broken = set()
    with pytest.raises(ValueError, match="but it has step 'zero', step 'render'"):
        shop.queue.redrive([result.id], from_step="rendre")

    shop.queue.redrive([result.id], from_step="render")

    assert shop.app.store.queue("pages").jobs() == []
    shop.app.drain()
    assert shop.queue.explain(result.id).reason == "it is sleeping at 'embargo'"
    shop.clock.advance(10)
    shop.app.drain()
    assert result.get(0) == ["zero1", "render2", ["p2"], True, "archive2", "publish2"]


@pytest.mark.parametrize("kind", ["step", "gather"])
def test_stored_failure_is_only_undone_from_its_step(shop: Shop, kind: str) -> None:
    """Contract: F8, F14, F17."""

    def flow() -> Any:
        try:
            return shop.step("pages") if kind == "step" else shop.gather("pages")[0]
        except rota.Fail:
            shop.step("refund")
            raise

    result = shop.kill(flow, "pages")
    with pytest.raises(ValueError, match="already acted on" if kind == "step" else "but it has gather 'pages'"):
        shop.queue.redrive([result.id], step="pages", value="x")
    assert shop.queue.redrive([result.id]).children == []
    shop.app.drain(raises=False)
    assert (result.record().state, shop.calls) == ("dead", {"pages": 1, "refund": 1})
    assert shop.queue.explain(result.id).advice.endswith(f"redrive([{result.id}], from_step='pages')")

    shop.queue.redrive([result.id], from_step="pages")

    shop.app.drain()
    assert result.get(0) == "pages2"
    assert shop.app.store.queue("pages").dead_letters() == []


def test_cancelled_workflow_cannot_be_rewound(shop: Shop) -> None:
    """Contract: F17."""

    def flow() -> None:
        try:
            shop.step("reserve")
            shop.step("charge")
        except rota.Cancelled:
            shop.step("release")
            raise

    result = shop.kill(flow, "charge")
    shop.broken = {"release"}
    result.cancel()
    shop.app.drain(raises=False)

    with pytest.raises(ValueError, match="was cancelled"):
        shop.queue.redrive([result.id], from_step="reserve")
    shop.queue.redrive([result.id], step="release", value="by hand")

    shop.app.drain()
    assert (shop.queue.jobs(), shop.calls["release"]) == ([], 1)


@pytest.mark.parametrize("days", [0, 8], ids=["fresh", "batch deleted"])
def test_parent_takes_its_dead_descendants_along_and_goes_on_at_once(shop: Shop, days: int) -> None:
    """Contract: F8, F14."""
    chapter = shop.app.task(name="chapter", queue="chapters")(lambda: shop.gather("a", "b"))
    result = shop.kill(lambda: current_job().gather("all", [chapter.item(), shop.page.item("c")]), "b", "c")
    shop.clock.advance(timedelta(days=days))
    shop.queue.sweep_expired()
    assert shop.queue.explain(result.id).advice.startswith("run it and its 2 dead child jobs again")

    for broken in {"b"}, set():  # A batch can be reopened any number of times.
        shop.broken = broken
        preview = shop.queue.redrive([result.id], dry_run=True)
        assert shop.queue.redrive([result.id]) == preview
        assert len(preview.children) == 2 + len(broken)
        run_parents_first(shop)

    assert result.get(0) == [["a1", "b3"], "c2"]


def run_parents_first(shop: Shop) -> None:
    """Let the parents begin to wait before their children finish."""
    pages = shop.app.store.queue("pages")
    pages.pause()
    shop.app.drain(raises=False)
    pages.resume()
    shop.app.drain(raises=False)


@pytest.mark.parametrize("engine", ["memory"])
def test_wake_job_follows_redriven_children_too(shop: Shop, monkeypatch: pytest.MonkeyPatch) -> None:
    """Contract: F8."""
    result = shop.kill(lambda: shop.gather("a"), "a")
    monkeypatch.setattr(batches, "_signal_parent", lambda *args: False)  # As if the parent were locked.
    shop.queue.redrive([result.id])

    run_parents_first(shop)

    assert result.get(0) == ["a2"]
    assert shop.queue.jobs("pending", name=WAKE_TASK) == []


def test_missing_child_is_replaced_from_its_gather(shop: Shop) -> None:
    """Contract: F14, F17."""
    result = shop.kill(lambda: shop.gather("a", "b"), "b")
    shop.app.store.queue("pages").purge("dead")
    (remedy,) = shop.queue.explain(result.id).remedies

    shop.queue.redrive([remedy.job], from_step=remedy.name)

    shop.app.drain()
    assert result.get(0) == ["a2", "b2"]
