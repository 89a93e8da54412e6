"""What needs attention, and in which order."""

from types import SimpleNamespace
from typing import Any

import pytest

from rota.web.attention import Now, Problem, QueueNow, find_problems, headline

NOW = 1_000_000_000.0  # 01:46:40


def queue(name: str = "mails", *, workers: int = 1, empty_in: str | None = None, groups: Any = (), **seen: Any) -> Any:
    usual = {"ready": 0, "running": 0, "oldest_ready_age": None, "paused": False, "since": None, "until": None}
    return QueueNow(SimpleNamespace(name=name, **usual | {"reason": None} | seen), workers, empty_in, groups)


def cause(count: int, error: str = "KeyError", **values: Any) -> Any:
    return SimpleNamespace(count=count, error=error, capped=False, first_at=NOW - 3000, last_at=NOW - 600, **values)


def group(name: str, jobs: int = 3, reason: str | None = None, until: float | None = None, since: float = NOW) -> Any:
    return SimpleNamespace(name=name, jobs=jobs, reason=reason, until=until, since=since)


def schedule(name: str, late: float, paused: bool = False, declared: bool = True) -> Any:
    return SimpleNamespace(name=name, next_at=NOW - late, paused=paused, declared=declared)


def problems(*queues: QueueNow, workers: int = 1, **more: Any) -> list[Problem]:
    return find_problems(Now(NOW, queues, workers, **more))


def only(*queues: QueueNow, **more: Any) -> tuple[str, str, str]:
    (problem,) = problems(*queues, **more)
    return problem.title, problem.text, problem.when


def test_a_healthy_store_needs_no_attention() -> None:
    busy = queue(ready=10_000, oldest_ready_age=4_000, running=8, empty_in="> 11 min")

    assert problems(busy, queue("idle", workers=0), schedules=[schedule("nightly", late=-5)]) == []


def test_problems_are_sorted_by_urgency() -> None:
    found = problems(
        queue("slow", ready=9, oldest_ready_age=301, empty_in="grows"),
        queue("orders", groups=[group("ada")]),
        queue("reports", ready=1, oldest_ready_age=10, workers=0),
        causes=[("mails", cause(1))],
        schedules=[schedule("nightly", late=61)],
    )

    assert [problem.title for problem in found] == [
        "1 job died in the last hour",
        "No worker takes jobs from reports",
        "Group ada of orders is paused",
        "More jobs come to slow than are done",
        "Schedule nightly has missed a run",
    ]


def test_dead_jobs_are_one_line_with_the_most_frequent_cause() -> None:
    causes = [("invoices", cause(58)), ("mails", cause(1_942, "<b>Timeout</b>"))]

    title, text, when = only(causes=causes)

    assert (title, when) == ("2,000 jobs died in the last hour", "00:56 to 01:36")
    assert (
        text
        == "They have 2 causes. The most frequent is <code>&lt;b&gt;Timeout&lt;/b&gt;</code> in <code>mails</code>."
    )


@pytest.mark.parametrize(
    "served",
    [{"workers": 1}, {"running": 1}, {"paused": True, "until": NOW + 60}, {"oldest_ready_age": 9.9}],
)
def test_jobs_have_no_worker_only_if_they_wait_for_one(served: dict[str, Any]) -> None:
    assert problems(queue(**{"ready": 418, "oldest_ready_age": 2_820, "workers": 0} | served)) == []


def test_queues_without_worker_have_a_line_each_unless_there_are_many() -> None:
    queues = [queue(f"q{n}", ready=100 + n, oldest_ready_age=60 * n + 60, workers=0) for n in range(4)]

    assert len(problems(*queues[:3])) == 3
    assert only(*queues) == (
        "No worker takes jobs from 4 queues",
        "406 jobs are ready in 4 queues. The oldest has waited for 4 min.".replace("min", "minutes"),
        "since 01:42",
    )
    assert only(queues[0], workers=0)[0] == "No worker runs"


def test_jobs_that_workers_cannot_run_name_their_task() -> None:
    title, text, _ = only(queue(), unknown={("mails", "shop.refund")})

    assert title == "Workers do not have the task shop.refund"
    assert text.startswith("Jobs in mails wait. Start the workers again")
    assert only(unknown={("mails", None)})[0] == "Workers do not have a handler for jobs without a name"
    assert only(unknown={("mails", None), ("mails", "a")})[0] == "Workers do not have 2 tasks"


def test_a_paused_group_says_why_and_how_many_jobs_wait() -> None:
    died = group("customer-31", 23, "job 17 died: failed", since=NOW - 840)

    assert only(queue("orders", groups=[died])) == (
        "Group customer-31 of orders is paused",
        "One of its jobs died. 23 jobs wait behind it, to keep their order.",
        "since 01:32",
    )
    assert only(queue(groups=[group("ada", 1, "wrong address")]))[1] == (
        "The reason is “wrong address”. 1 job waits behind it."
    )


def test_many_paused_groups_of_a_queue_are_one_line() -> None:
    groups = [group(f"customer-{n}", since=NOW - n) for n in range(100)]

    assert only(queue(groups=groups))[0] == "100+ groups of mails are paused"
    assert queue(groups=groups).problem == "100+ paused"
    assert "customer-99" in only(queue(groups=groups))[1]


def test_a_short_pause_needs_no_attention() -> None:
    soon = {"until": NOW + 300}

    assert problems(queue(groups=[group("ada", **soon)]), queue(ready=5, paused=True, **soon)) == []


def test_a_paused_queue_needs_attention_if_jobs_wait() -> None:
    paused = {"paused": True, "since": NOW - 60, "reason": "maintenance"}

    assert problems(queue(**paused)) == []
    assert only(queue(ready=5, oldest_ready_age=900, empty_in="grows", workers=0, **paused)) == (
        "Queue mails is paused",
        "The reason is “maintenance”. 5 jobs are ready.",
        "since 01:45",
    )


def test_schedules_that_are_late() -> None:
    late = schedule("close-books", late=3_600)

    assert only(schedules=[late, schedule("b", late=60), schedule("c", late=90, paused=True)]) == (
        "Schedule close-books has missed a run",
        "No running worker has it in its code. If it was removed there, delete it here, too.",
        "since 00:46",
    )
    assert "No worker runs" in only(schedules=[late], workers=0)[1]
    assert only(schedules=[late] * 4)[0] == "4 schedules have missed a run"


@pytest.mark.parametrize(
    ("number", "heading", "title"),
    [
        (0, "Everything runs", "Everything runs"),
        (1, "1 thing needs attention", "1 needs attention"),
        (3, "3 things need attention", "3 need attention"),
    ],
)
def test_the_heading_is_the_answer(number: int, heading: str, title: str) -> None:
    assert headline(number) == (heading, title)
