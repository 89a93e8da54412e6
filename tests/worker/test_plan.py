"""What the worker decides, without a clock, a store or a thread."""

from __future__ import annotations

import ast
import asyncio
import itertools
from pathlib import Path

import pytest

from rota import Fail, Retry, Snooze
from rota.worker import plan
from rota.worker.plan import ACK, RELEASE, EndedBy, Pace, Settlement


def with_traceback(error: BaseException) -> BaseException:
    def handler() -> None:
        raise error

    try:
        handler()
    except BaseException as caught:
        return caught
    raise AssertionError


def settle(error: BaseException | None, ended_by: EndedBy | None = None, result: object = None) -> Settlement:
    settlement = plan.settlement(result, error, ended_by, timeout=1.5)
    assert settlement is not None
    return settlement


class TestSettlement:
    def test_a_return_value_becomes_the_result(self) -> None:
        assert settle(None) is ACK
        assert settle(None, result=0) == Settlement("ack", result=0)

    @pytest.mark.parametrize(
        "error",
        [
            ValueError("why"),
            KeyboardInterrupt("why"),
            SystemExit("why"),
            GeneratorExit("why"),
            asyncio.CancelledError("why"),
        ],
    )
    def test_every_exception_means_another_attempt_with_its_traceback(self, error: BaseException) -> None:
        settlement = settle(with_traceback(error))
        assert (settlement.outcome, settlement.delay) == ("retry", None)
        assert settlement.error is not None
        assert settlement.error.startswith("Traceback")
        assert settlement.error.endswith(f"{type(error).__name__}: why")
        assert "in handler" in settlement.error

    def test_a_handler_chooses_its_outcome(self) -> None:
        assert settle(Retry(5, "later")) == Settlement("retry", "later", 5.0)
        assert settle(Retry()) == Settlement("retry")
        assert settle(Fail("no")) == Settlement("fail", "no")
        assert settle(Snooze(0)) == Settlement("release", delay=0.0)

    def test_a_retry_without_a_reason_has_the_text_of_its_cause(self) -> None:
        error = Retry(1)
        error.__cause__ = with_traceback(ValueError("cause"))
        assert "ValueError: cause" in (settle(error).error or "")
        error = Retry(1, "reason")
        error.__cause__ = with_traceback(ValueError("cause"))
        assert settle(error).error == "reason"

    @pytest.mark.parametrize("error", [None, ValueError("x"), asyncio.CancelledError()])
    def test_handlers_that_the_worker_has_ended(self, error: BaseException | None) -> None:
        for ended_by in ("lost", "overdue", "left"):
            assert plan.settlement(None, error, ended_by, None) is None
        assert settle(error, "timeout") == Settlement("retry", "timed out after 1.5 s")
        assert settle(error, "stopped") is (ACK if error is None else RELEASE)

    def test_long_texts_lose_their_middle(self) -> None:
        text = settle(with_traceback(ValueError("x" * 500_000 + "END"))).error or ""
        assert len(text.encode()) < 65_536
        assert text.startswith("Traceback")
        assert text.endswith("END")

    def test_jobs_that_cannot_be_handled(self) -> None:
        assert plan.settle_unreadable(ValueError("bad")) == Settlement("fail", "ValueError: bad")
        delays = [plan.settle_unknown(releases, random=1.0).delay for releases in range(10)]
        assert delays == [1, 2, 4, 8, 16, 32, 60, 60, 60, 60]
        assert plan.settle_unknown(3, random=0.0) == Settlement("release", delay=4.0)
        assert plan.settle_unknown(10_000, random=1.0).delay == 60


class TestHowMuchToClaim:
    def test_nothing_is_claimed_ahead_of_slow_handlers(self) -> None:
        assert plan.measure(Pace(), 10, 1.0) == Pace(10.0, 0)
        assert [plan.room(live, concurrency=10, ahead=0) for live in (10, 9, 0)] == [0, 1, 10]

    def test_fast_handlers_get_the_jobs_of_fifty_milliseconds(self) -> None:
        pace = Pace()
        for _ in range(20):
            pace = plan.measure(pace, 2_000, 0.1) or pace
        assert pace == Pace(20_000.0, 1_000)

    def test_the_number_ahead_doubles_at_most(self) -> None:
        pace = Pace()
        ahead = []
        for _ in range(12):
            pace = plan.measure(pace, 10 + pace.ahead, (10 + pace.ahead) / 1_000_000 + 0.01) or pace
            ahead.append(pace.ahead)
        assert all(later <= 2 * (10 + earlier) for earlier, later in itertools.pairwise(ahead))
        assert max(ahead) <= plan.MOST_AHEAD

    def test_a_short_time_says_nothing_about_the_pace(self) -> None:
        assert plan.measure(Pace(5.0, 3), 100, 0.005) is None

    def test_jobs_go_back_if_their_handler_became_slow(self) -> None:
        assert plan.measure(Pace(50_000.0, 2_500), 0, 0.25) == Pace(0.0, 0)
        assert plan.surplus(2_500, ahead=0, since_arrival=0.25) == 2_500
        assert plan.surplus(2_500, ahead=0, since_arrival=0.2) == 0
        assert plan.surplus(10, ahead=20, since_arrival=5) == 0

    def test_claims_come_in_batches(self) -> None:
        assert plan.room(100 + 501, concurrency=100, ahead=1_000) == 0
        assert plan.room(100 + 500, concurrency=100, ahead=1_000) == 500

    def test_nothing_is_claimed_while_outcomes_pile_up(self) -> None:
        assert not plan.is_behind(unrecorded=8_000, age=1.0)
        assert plan.is_behind(unrecorded=8_001, age=0.0)
        assert plan.is_behind(unrecorded=1, age=1.001)


class TestTimes:
    @pytest.mark.parametrize("visibility", [0.05, 1, 30, 300, 86_400])
    def test_a_claim_is_renewed_before_a_third_of_its_time_is_over(self, visibility: float) -> None:
        assert 0 < plan.renew_after(visibility) < visibility / 3
        assert plan.renew_after(visibility) + plan.renew_again_after(visibility) <= visibility / 2
        assert plan.renew_again_after(visibility) <= 1

    def test_pauses_grow_to_a_second(self) -> None:
        for pause in (plan.recording_pause, lambda tries: plan.outage_pause(tries, random=0.0)):
            pauses = [pause(tries) for tries in range(1, 2_000)]
            assert pauses[:6] == [0.05, 0.1, 0.2, 0.4, 0.8, 1.0]
            assert pauses == sorted(pauses)
            assert max(pauses) == 1.0
        assert plan.outage_pause(50, random=1.0) == 0.75

    def test_workers_do_not_sweep_at_the_same_time(self) -> None:
        assert (plan.sweep_pause(0), plan.sweep_pause(1)) == (30, 60)


class TestStopping:
    def phases(self, grace: float | None, live: int = 1) -> list[str]:
        return [plan.phase(live, elapsed, grace, urgent_at=None) for elapsed in (0, 24.9, 25, 26.9, 27, 1e9)]

    def test_handlers_get_their_grace_and_then_time_to_clean_up(self) -> None:
        finishing, cancelling, leaving = "finishing", "cancelling", "leaving"
        assert self.phases(25) == [finishing, finishing, cancelling, cancelling, leaving, leaving]
        assert self.phases(None) == [finishing] * 6
        assert self.phases(25, live=0) == [leaving] * 6
        assert self.phases(0) == [cancelling, leaving, leaving, leaving, leaving, leaving]

    @pytest.mark.parametrize("grace", [None, 25, 1_000])
    def test_a_second_signal_ends_the_grace(self, grace: float | None) -> None:
        phases = [plan.phase(1, elapsed, grace, urgent_at=10.0) for elapsed in (9.9, 10.0, 10.4, 10.5)]
        assert phases == ["finishing", "cancelling", "cancelling", "leaving"]


def test_the_plan_imports_no_clock_and_no_random_numbers() -> None:
    tree = ast.parse(Path(plan.__file__).read_text())
    imports = {node.module for node in ast.walk(tree) if isinstance(node, ast.ImportFrom)}
    assert imports == {"__future__", "typing", "rota.core.models", "rota.tasks.outcomes", "rota.worker.failures"}
    assert not any(isinstance(node, ast.Import) for node in ast.walk(tree))
