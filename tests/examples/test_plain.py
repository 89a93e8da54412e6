"""The plain script."""

from __future__ import annotations

from collections.abc import Callable

from .programs import Example, until

MAILS = {f"mail to user-{number}@example.org" for number in range(3)}
EVENTS = ["created", "paid", "sent"]


def test_all_jobs_run_and_events_stay_ordered(example: Callable[[str], Example]) -> None:
    plain = example("plain")
    plain.run("python shop.py")
    worker = plain.start("rota worker shop")

    def lines() -> list[str]:
        return [line.partition("INFO root: ")[2] for line in worker.lines() if "INFO root: " in line]

    until(lambda: len(lines()) >= len(MAILS) + 2 * len(EVENTS))
    assert worker.stop() == 0
    for order in ("order-1", "order-2"):
        assert [line for line in lines() if line.startswith(order)] == [f"{order} {event}" for event in EVENTS]
    assert {line for line in lines() if not line.startswith("order")} == MAILS
    assert worker.output.count("job_failed") == 2
