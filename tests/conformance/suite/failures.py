"""Error groups, dead-letter filters and bulk redrive."""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any

import pytest

import rota
from conformance.suite.fixtures import drain
from rota import DeadLetterFilter, JobSpec
from rota.model import rules
from rota.testing.clock import ManualClock

# A traceback as workers store it. The cause uses the last frame outside of libraries.
_TRACEBACK = """\
Traceback (most recent call last):
  File "/srv/app/shop/mails.py", line {line}, in deliver
    server.connect(host)
  File "/usr/lib/python3.11/smtplib.py", line 341, in connect
    raise error
{error}"""


def traceback(error: str, line: int = 41) -> str:
    """Return the traceback of an error in `deliver`."""
    return _TRACEBACK.format(line=line, error=error)


def fail_jobs(queue: Any, errors: dict[Any, str | None]) -> list[int]:
    """Enqueue jobs, fail each with its error, and return their IDs."""
    ids: list[int] = queue.enqueue_many([*errors])
    failed = dict(zip(ids, errors.values(), strict=True))
    while (job := queue.claim_one("worker")) is not None:
        assert job.fail(failed[job.id])
    return ids


def test_failures_groups_dead_letters_by_cause(queue: Any, clock: ManualClock) -> None:
    """Grouping ignores values in the message, but not the source location. Contract: D2."""
    ids = fail_jobs(queue, {n: traceback(f"smtplib.SMTPTimeout: no answer to {n}") for n in range(3)})
    clock.advance(61)
    ids += fail_jobs(
        queue, {"other place": traceback("smtplib.SMTPTimeout: no answer", line=50), "last": traceback("SMTPTimeout")}
    )

    first, second = queue.failures()

    assert (first.error, first.location, first.message) == ("SMTPTimeout", "deliver, shop/mails.py:41", "")
    assert (first.count, first.capped, first.first_at, first.last_at, first.example) == (4, False, 1000, 1061, ids[4])
    assert (len(first.minutes), first.minutes[-3:], sum(first.minutes)) == (60, [0, 3, 1], 4)
    assert (second.count, second.location, second.message) == (1, "deliver, shop/mails.py:50", "no answer")
    assert {queue.get_job(job_id).cause for job_id in (ids[0], ids[4])} == {first.cause}
    assert queue.failures(limit=1) == [first]


def test_job_with_maximum_length_names_can_be_dead_lettered(open_store: Callable[..., Any]) -> None:
    """Contract: P4, D2."""
    rng = random.Random(0)
    queue, group, name, key, error = (
        "".join(chr(rng.randrange(0x20000, 0x2A000)) for _ in range(255)) for _ in "12345"
    )
    jobs = open_store().queue(queue)
    job_id = jobs.enqueue(1, group=group, name=name, unique_key=key)

    assert jobs.claim_one("worker").fail(error)

    (result,) = jobs.failures(DeadLetterFilter(group=group, name=name))
    assert result.example == job_id


@pytest.mark.parametrize(
    ("error", "cause"),
    [
        ("no mailbox 'ada' at 10.0.0.1", "no mailbox … at …"),
        ("ValueError: job_id 7 is taken\nDETAIL: more", "ValueError: job_id … is taken"),
        ("a\0b\x1b[1m\u202e\n<script>", "a\ufffdb …"),
        ("\n", "failed"),
        (None, "failed"),
    ],
)
def test_plain_error_is_grouped_without_its_values(queue: Any, error: str, cause: str) -> None:
    """Contract: D2."""
    fail_jobs(queue, {"x": error})

    (result,) = queue.failures()
    assert (result.cause, result.location) == (cause, None)
    assert queue.failures(DeadLetterFilter(cause=result.cause)) == [result]


def test_every_dead_letter_has_a_cause(queue: Any, clock: ManualClock) -> None:
    """The last error if there is one, otherwise the reason. Contract: D1, D2."""
    queue.enqueue_many(
        [
            JobSpec("expired", expires=5),
            JobSpec("abandoned", max_attempts=1),
            JobSpec("retried", max_attempts=2, group="a"),
        ]
    )
    assert {job.payload: job for job in queue.claim_batch("worker", 3)}["retried"].retry("busy", delay=0)
    assert queue.claim_one("worker", visibility=10).payload == "retried"
    clock.advance(400)
    assert queue.sweep_expired() == 1
    assert queue.claim_one() is None

    assert [(group.cause, group.count) for group in queue.failures()] == [
        ("busy", 1),
        ("expired", 1),
        ("max attempts exceeded", 1),
    ]
    assert queue.jobs("pending") == []


def test_job_that_is_not_dead_has_no_cause(queue: Any) -> None:
    """Contract: D2, D3."""
    (job_id,) = fail_jobs(queue, {"x": "broken"})

    queue.redrive([job_id])

    assert queue.get_job(job_id).cause is None
    assert queue.failures() == []


@pytest.mark.long
def test_error_group_counts_are_capped(large_queue: Any, clock: ManualClock) -> None:
    """The first and last timestamps stay exact. Contract: D2."""
    large_queue.enqueue_many([JobSpec("x", expires=0)] * 10_000)
    assert large_queue.sweep_expired() == 10_000
    (cause,) = large_queue.failures()
    assert (cause.count, cause.capped) == (10_000, False)
    assert cause.minutes[-1] == 10_000

    clock.advance(60)
    last = large_queue.enqueue("x", expires=0)
    assert large_queue.sweep_expired() == 1

    (cause,) = large_queue.failures()
    assert (cause.count, cause.capped, cause.first_at, cause.last_at) == (10_000, True, 1000, 1060)
    assert (cause.example, cause.minutes[-3:]) == (last, [0, 166, 1])


FILTERS: dict[str, tuple[dict[str, Any], list[str]]] = {
    "all": ({}, ["a", "b", "c", "d"]),
    "error in the text": ({"error": "answer from mx"}, ["b"]),
    "error in the cause": ({"error": "deliver, shop"}, ["b", "c"]),
    "name": ({"name": "send"}, ["a", "b"]),
    "group": ({"group": "x"}, ["a", "c"]),
    "name and group": ({"name": "send", "group": "x"}, ["a"]),
    "since": ({"since": 1010}, ["b", "c", "d"]),
    "since, a moment later": ({"since": 1010.000001}, ["c", "d"]),
    "until": ({"until": 1020}, ["a", "b"]),
    "until, a moment later": ({"until": 1020.000001}, ["a", "b", "c"]),
    "reason": ({"reason": "expired"}, ["d"]),
    "cause": ({"cause": "SMTPTimeout (deliver, shop/mails.py:41)"}, ["b", "c"]),
    "all at once": ({"error": "SMTP", "group": "x", "since": 1015, "until": 1025, "reason": "failed"}, ["c"]),
    "nothing": ({"error": "%"}, []),
}


def create_dead_letters(queue: Any, clock: ManualClock) -> None:
    """Leave four dead letters, one every ten seconds, and a live job."""
    errors = ["broken", traceback("SMTPTimeout: no answer from mx"), traceback("SMTPTimeout: busy")]
    for payload, name, group, error in zip("abc", ["send", "send", None], ["x", None, "x"], errors, strict=True):
        queue.enqueue(payload, name=name, group=group)
        assert queue.claim_one().fail(error)
        clock.advance(10)
    queue.enqueue("d", expires=0)
    assert queue.sweep_expired() == 1
    queue.enqueue("alive", name="send", group="x")


@pytest.mark.parametrize("name", FILTERS)
def test_dead_letters_can_be_filtered(queue: Any, clock: ManualClock, name: str) -> None:
    """Listing, grouping, redrive and purge agree. Contract: D2, D3."""
    create_dead_letters(queue, clock)
    options, payloads = FILTERS[name]
    where = DeadLetterFilter(**options)
    result = queue.dead_letters(where)

    assert [job.payload for job in result] == payloads
    assert queue.dead_letters(where, limit=1, after=result[0].id if result else None) == result[1:2]
    assert sum(group.count for group in queue.failures(where)) == len(payloads)
    assert queue.redrive(where=where, dry_run=True).ids == [job.id for job in result]
    assert queue.purge("dead", where=where) == len(payloads)
    assert queue.stats().dead == 4 - len(payloads)
    assert queue.stats().pending == 1


def test_invalid_filter_is_rejected(queue: Any) -> None:
    """Contract: C6, D2, D3."""
    for call in (queue.dead_letters, queue.failures, lambda where: queue.redrive(where=where)):
        with pytest.raises(TypeError, match=r"rota\.DeadLetterFilter"):
            call("SMTPTimeout")
        with pytest.raises(ValueError, match="'expired'"):
            call(DeadLetterFilter(reason="late"))  # type: ignore[arg-type]
        with pytest.raises(TypeError, match="since"):
            call(DeadLetterFilter(since="1h"))  # type: ignore[arg-type]
        with pytest.raises(ValueError, match="error must not be empty"):
            call(DeadLetterFilter(error=""))
    for selectors in ({}, {"state": "pending"}, {"state": "dead", "group": "a"}):
        with pytest.raises(ValueError, match="where="):
            queue.purge(**selectors, where=DeadLetterFilter())
    for arguments in ({}, {"ids": [1], "where": DeadLetterFilter()}):
        with pytest.raises(TypeError, match="either ids or where="):
            queue.redrive(**arguments)
    with pytest.raises(ValueError, match="rate"):
        queue.redrive(where=DeadLetterFilter(), rate="fast")
    with pytest.raises(ValueError, match="10,000"):
        queue.redrive(where=DeadLetterFilter(), rate=0)


def test_redrive_limit_and_rate_count_only_dead_letters(queue: Any) -> None:
    """Contract: D3."""
    ids = fail_jobs(queue, dict.fromkeys(range(5), "busy"))

    assert queue.redrive(ids, limit=2).ids == ids[:2]
    assert queue.redrive(ids, limit=2, rate=1).ids == ids[2:4]
    assert [queue.get_job(job_id).run_at for job_id in ids[2:4]] == [1000, 1001]


def test_redrive_supports_dry_run_limit_and_rate(queue: Any, clock: ManualClock) -> None:
    """Contract: D3."""
    ids = fail_jobs(queue, {n: "SMTPTimeout: busy" if n % 2 else "KeyError: 'x'" for n in range(10)})
    where = DeadLetterFilter(error="SMTPTimeout")

    assert queue.redrive(where=where, dry_run=True).ids == ids[1::2]
    assert queue.stats().dead == 10
    assert queue.redrive(where=where, limit=2).ids == [ids[1], ids[3]]
    assert queue.redrive(where=where, rate=2).count == 3

    assert [queue.get_job(job_id).run_at for job_id in ids[1::2]] == [1000, 1000, 1000, 1000.5, 1001]
    assert [group.error for group in queue.failures()] == ["KeyError"]
    assert [job.payload for job in queue.claim_batch("worker", 10)] == [1, 3, 5]
    clock.advance(1)
    assert [job.payload for job in queue.claim_batch("worker", 10)] == [7, 9]


@pytest.mark.long
def test_large_redrive_keeps_its_rate_across_chunks(large_queue: Any) -> None:
    """Contract: D3."""
    count = rules.CHUNK_SIZE + 5
    ids = large_queue.enqueue_many([JobSpec("x", expires=0)] * count)
    large_queue.sweep_expired()

    assert large_queue.redrive(where=DeadLetterFilter(), rate=rota.Rate(2, per=1), position="tail").count == count

    jobs = large_queue.jobs("pending", limit=count)
    assert [job.run_at for job in jobs] == [1000 + n / 2 for n in range(count)]
    assert jobs[0].id > ids[-1]


def test_expired_scheduled_job_is_redriven_immediately(queue: Any) -> None:
    """Contract: D3."""
    job_id = queue.enqueue("late", delay=60, expires=0)
    assert queue.sweep_expired() == 1

    assert queue.redrive([job_id], rate=10).count == 1

    assert queue.claim_one().payload == "late"


def test_concurrent_redrives_requeue_each_job_once(queue: Any, in_thread: Any) -> None:
    """Contract: D3, Q13."""
    ids = fail_jobs(queue, dict.fromkeys(range(30), "broken"))

    redrives = [in_thread(queue.redrive, where=DeadLetterFilter(), limit=limit) for limit in (None, 20)]

    assert sorted(job_id for redrive in redrives for job_id in redrive.result().ids) == ids


def test_rate_limited_redrive_preserves_group_order(store: Any, clock: ManualClock) -> None:
    """Contract: D3, L5."""
    queue = store.queue("orders", ordered=True)
    queue.enqueue_many(JobSpec(n, group="a") for n in range(6))
    for end in ("fail", "ack", "fail", "fail"):
        assert getattr(queue.claim_one(), end)()

    assert queue.redrive(where=DeadLetterFilter(), rate="1/s").count == 3

    assert drain(queue) == [0]
    clock.advance(10)
    assert drain(queue) == [2, 3, 4, 5]


def test_dry_run_reports_paused_groups_and_key_conflicts(queue: Any) -> None:
    """Contract: D3, Q15."""
    for payload in ("old", "older"):
        queue.enqueue(payload, unique_key="a", group=payload)
        assert queue.claim_one().fail("broken")
    queue.enqueue("free", unique_key="b")
    assert queue.claim_one().fail("broken")
    preview = queue.redrive(where=DeadLetterFilter(), dry_run=True)
    # The second job finds that the first one has taken the key.
    assert (preview.count, preview.keys_taken, preview.paused_groups) == (3, 1, [])

    queue.enqueue("new", unique_key="a")
    queue.pause("old")
    preview = queue.redrive(where=DeadLetterFilter(), dry_run=True)
    assert queue.stats().dead == 3

    assert queue.redrive(where=DeadLetterFilter()) == preview
    assert (preview.count, preview.keys_taken, preview.paused_groups) == (3, 2, ["old"])
    assert [job.unique_key for job in queue.jobs("pending")] == [None, None, "b", "a"]
