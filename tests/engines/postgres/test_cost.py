"""The cost of operations in pages and index entries, which must not depend on the backlog or on dead rows."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from statistics import median
from typing import Any

import psycopg
import pytest

from rota.engines import open_engine
from rota.engines.base.statements import Statement
from rota.engines.postgres.channels import READ_NOTIFICATIONS
from rota.model.rows import Claim, ClaimRequest, NewJob, Outcome, RowFilter, Settlement, WorkerReport
from rota.model.rules import DEFAULT_JOB_OPTIONS
from rota.testing import ManualClock
from rota.utils.units import HOUR, MINUTE

JOB = NewJob("1", DEFAULT_JOB_OPTIONS._replace(max_attempts=None))

PAGES = """SELECT sum(heap_blks_read + heap_blks_hit + coalesce(idx_blks_read + idx_blks_hit, 0))::bigint
FROM pg_statio_user_tables"""
INDEX_ENTRIES = "SELECT sum(idx_tup_read)::bigint FROM pg_stat_user_indexes"
LIMIT_SCANS = "SELECT seq_scan + idx_scan FROM pg_stat_user_tables WHERE relname = 'limits'"
EXPLAIN_NESTED_STATEMENTS = """LOAD 'auto_explain'; SET auto_explain.log_min_duration = 0;
SET auto_explain.log_nested_statements = on; SET auto_explain.log_level = notice"""


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock(1_000_000)


@pytest.fixture
def postgres_url(quiet_postgres_url: str) -> str:
    return quiet_postgres_url


@pytest.fixture
def engine(postgres_url: str, clock: ManualClock) -> Iterator[Any]:
    """An engine with one connection, so that the server's statistics are all its own."""
    options = {"pool_size": 1, "notify": False}
    with closing(open_engine(postgres_url, options, lambda: round(clock.now() * 1e6))) as engine:
        yield engine


@pytest.fixture
def long_transaction(engine: Any, postgres_url: str) -> Iterator[None]:
    """Another session holds an old snapshot and an uncommitted job in the queue under test."""
    with psycopg.connect(postgres_url) as connection:
        connection.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        engine.adopt(connection, asynchronous=False).queue(engine.queue("mail", {})).enqueue([JOB])
        yield


def cost(engine: Any, operation: Callable[[], object], counter: str = PAGES, repeat: int = 10) -> float:
    """Return the average increase of a statistics counter per call."""

    def read() -> int:
        engine.executor.execute(Statement("SELECT 1 FROM pg_stat_force_next_flush()"), (), read_only=True)
        return int(engine.executor.execute(Statement(counter), (), read_only=True)[0][0])

    before = read()
    for _ in range(repeat):
        operation()
    return (read() - before) / repeat


def claim(queue: Any, n: int = 1) -> list[Claim]:
    return list(queue.claim(ClaimRequest("worker", n)).claims)


def settle(queue: Any, claims: list[Claim], outcome: Outcome = "ack") -> None:
    assert claims
    assert all(queue.settle([Settlement(lease, outcome, 60 if outcome == "retry" else None) for lease in claims]))


def churn(queue: Any, job: NewJob = JOB) -> None:
    """Leave the dead rows of 10,000 jobs behind."""
    for _ in range(10):
        queue.enqueue([job] * 1_000)
        settle(queue, claim(queue, 1_000))


@pytest.mark.long
@pytest.mark.usefixtures("long_transaction")
def test_worker_operations_skip_dead_rows(engine: Any, clock: ManualClock) -> None:
    """Contract: C8, X8."""
    queue = engine.queue("mail", {"max_running": 5_000})
    job = JOB._replace(expires=HOUR, options=JOB.options._replace(keep_done=MINUTE))

    def run(new_job: NewJob) -> None:
        queue.enqueue([new_job])
        settle(queue, claim(queue))

    def report() -> None:
        clock.advance(60)
        assert engine.monitoring.report(WorkerReport("worker", "{}", ["mail"], [])) == {"mail": 0}

    operations = {
        "poll": lambda: engine.poll(["mail"]),
        "empty claim": lambda: claim(queue),
        "next due": queue.next_due,
        "job": lambda: run(job),
        "grouped job": lambda: run(job._replace(group="ada")),
        "report": report,
    }
    fresh = {name: cost(engine, operation) for name, operation in operations.items()}
    churn(queue, job)

    for name, operation in operations.items():
        assert cost(engine, operation) < 3 * fresh[name] + 20, name
    clock.advance(7_200)
    queue.sweep()
    assert cost(engine, queue.sweep, INDEX_ENTRIES) < 100


@pytest.mark.long
@pytest.mark.usefixtures("long_transaction")
@pytest.mark.parametrize("backlog", [0, 500])
@pytest.mark.parametrize(
    "options",
    [
        {"transport": True},
        {"ordered": True},
        {"max_running_per_group": 2},
        {},
    ],
    ids=str,
)
def test_busy_group_skips_its_dead_rows(engine: Any, options: dict[str, Any], backlog: int) -> None:
    queue = engine.queue("mail", options)
    queue.enqueue([JOB._replace(group="busy")] * backlog)

    def cycle() -> None:
        queue.enqueue([JOB._replace(group="busy")])
        settle(queue, claim(queue))
        queue.claim(ClaimRequest("worker", 1, None, 99))

    fresh = cost(engine, cycle, INDEX_ENTRIES, 30)
    for _ in range(250):
        cycle()

    assert cost(engine, cycle, INDEX_ENTRIES, 30) < fresh + 150


@pytest.mark.long
@pytest.mark.usefixtures("long_transaction")
def test_releasing_an_old_job_does_not_rewind_over_dead_rows(engine: Any) -> None:
    queue = engine.queue("mail", {})
    queue.enqueue([JOB])
    oldest = claim(queue)
    churn(queue)
    queue.enqueue([JOB])
    settle(queue, oldest, "release")

    assert cost(engine, lambda: claim(queue, 3), INDEX_ENTRIES, 1) < 100


@pytest.mark.parametrize("group", [None, "ada"])
@pytest.mark.parametrize("analyzed_at", [0, *(pytest.param(rows, marks=pytest.mark.long) for rows in (None, 3))])
def test_operations_do_not_read_the_backlog(engine: Any, group: str | None, analyzed_at: int | None) -> None:
    """The plans are cached while the tables are still tiny. Contract: C8, Q14."""
    queue = engine.queue("mail", {})
    job = JOB._replace(group=group, priority=1)

    if analyzed_at is not None:
        engine.queue("other", {}).enqueue([job] * analyzed_at)
        for table in ("jobs", "finished_jobs", "groups", "dirty_groups", "scan_ranges"):
            engine.executor.execute(Statement(f"VACUUM ANALYZE rota.{table}", returns_rows=False), (), read_only=True)

    def lifecycle() -> None:
        queue.enqueue([job, job._replace(unique_key="key", unique_for=0), job])
        acked, failed, retried = claims = claim(queue, 3)
        queue.heartbeat(claims, None)
        assert len(queue.list_jobs(RowFilter("processing"), 10, None)[0]) == 3
        settle(queue, [acked])
        settle(queue, [failed], "fail")
        settle(queue, [retried], "retry")
        assert len(queue.list_jobs(RowFilter("pending", waiting="retrying"), 10, None)[0]) == 1
        assert queue.list_jobs(RowFilter(), 1, None, newest_first=True)[0] == [queue.get(retried.id)]
        assert queue.run_now(retried.id)
        assert queue.redrive([failed.id], "original")
        assert queue.find_key("key") == failed.id
        assert queue.peek(1)
        assert engine.poll(["mail"])
        queue.sweep()
        assert queue.cancel(retried.id)
        assert queue.purge(RowFilter(ids=[failed.id])) == 1

    fresh = cost(engine, lifecycle, INDEX_ENTRIES, 3)
    queue.enqueue([JOB._replace(group=group), JOB._replace(delay=HOUR)] * 3_000)

    assert cost(engine, lifecycle, INDEX_ENTRIES, 3) < fresh + 1_000


def test_inspecting_a_group_does_not_read_all_its_jobs(engine: Any) -> None:
    """Contract: Q14."""
    queue = engine.queue("mail", {})
    queue.enqueue([JOB._replace(group="ada")] * 5_000)

    assert cost(engine, lambda: queue.groups(10, None), INDEX_ENTRIES, 1) < 1_500
    assert cost(engine, lambda: queue.explain_input(None, "ada"), INDEX_ENTRIES, 1) < 1_500


def test_a_page_of_a_group_does_not_read_all_its_jobs(engine: Any) -> None:
    """Contract: Q14."""
    queue = engine.queue("mail", {})
    ids = [result.id for result in queue.enqueue([JOB._replace(group=group) for group in ["ada", "bob"] * 3_000])]

    for after in (None, ids[3_000]):
        assert cost(engine, partial(queue.list_jobs, RowFilter(group="ada"), 20, after), INDEX_ENTRIES, 1) < 400


def test_throttled_groups_cost_nothing_while_they_wait(engine: Any) -> None:
    """Contract: R3."""
    queue = engine.queue("mail", {"rate_per_group": "1/m"})
    queue.enqueue([JOB._replace(group=f"group {number}") for number in range(600)] * 2)
    assert len(claim(queue, 2_000)) == 600
    assert claim(queue) == []

    assert cost(engine, lambda: claim(queue), INDEX_ENTRIES) < 100


def test_queue_without_limits_does_not_read_them(engine: Any) -> None:
    """Contract: R5."""
    free, limited = engine.queue("free", {}), engine.queue("limited", {"max_running": 9})
    for queue in (free, limited):
        queue.enqueue([JOB] * 3)

    assert cost(engine, lambda: claim(free), LIMIT_SCANS) == 0
    assert cost(engine, lambda: claim(limited), LIMIT_SCANS) > 0


def test_claim_clears_expired_jobs_in_short_transactions(engine: Any, clock: ManualClock, postgres_url: str) -> None:
    """Contract: C8."""
    queue = engine.queue("mail", {})
    *_, fresh = queue.enqueue([JOB._replace(expires=1)] * 2_500 + [JOB])
    clock.advance(1)

    assert [lease.id for lease in claim(queue, 2)] == [fresh.id]
    with psycopg.connect(postgres_url) as connection:
        assert connection.execute("SELECT count(DISTINCT xmin::text) FROM rota.jobs").fetchone() == (3,)


@pytest.mark.parametrize("group", [None, "ada"])
def test_claims_do_not_read_every_priority(engine: Any, group: str | None) -> None:
    """Contract: C8."""
    queue = engine.queue("mail", {})
    jobs = queue.enqueue([JOB._replace(group=group, priority=-number) for number in range(2_000)])

    assert [lease.id for lease in claim(queue, 40)] == [job.id for job in jobs[:40]]
    assert cost(engine, lambda: claim(queue), INDEX_ENTRIES) < 1_000


def test_peek_does_not_repeat_overdue_bookkeeping(engine: Any, clock: ManualClock, postgres_url: str) -> None:
    """Contract: C8, Q14."""
    queue = engine.queue("mail", {})
    *_, urgent = queue.enqueue([JOB._replace(delay=1)] * 2_000 + [JOB._replace(delay=2, priority=1)])
    clock.advance(1)

    assert [job.id for job in queue.peek(1)] == [urgent.id]
    with psycopg.connect(postgres_url) as connection:
        assert connection.execute("SELECT id FROM rota.jobs WHERE stage = 'scheduled'").fetchall() == [(urgent.id,)]


def test_peek_dead_letters_nothing_while_catching_up(engine: Any, clock: ManualClock) -> None:
    """Contract: Q14."""
    queue = engine.queue("mail", {})
    queue.enqueue([JOB._replace(options=JOB.options._replace(max_attempts=1))] + [JOB] * 1_000)
    exhausted, second, *_ = claim(queue, 1_001)
    clock.advance(7_200)

    assert [job.id for job in queue.peek(1)] == [second.id]
    assert queue.claim(ClaimRequest("worker", 1)).dead_ids == (exhausted.id,)


def test_a_listener_reads_only_new_notifications(engine: Any, postgres_url: str) -> None:
    """The plan is cached while the table is nearly empty, and a transaction was open at the last read."""
    send = "INSERT INTO rota.notifications (channel) SELECT 'news' FROM generate_series(1, %s)"
    with psycopg.connect(postgres_url, autocommit=True) as sender, psycopg.connect(postgres_url) as slow_sender:

        def read(snapshot: str | None) -> Any:
            return engine.executor.execute(READ_NOTIFICATIONS, ("news", snapshot), read_only=True)

        sender.execute(send, [1])
        sender.execute("ANALYZE rota.notifications")
        read(None)
        slow_sender.execute(send, [1])
        sender.execute(send, [2_000])
        ((snapshot,),) = read(None)

    assert len(read(snapshot)) == 2
    assert cost(engine, lambda: read(snapshot), INDEX_ENTRIES, 1) < 10


@pytest.mark.long
@pytest.mark.usefixtures("long_transaction")
def test_claim_skips_the_earlier_expired_leases_of_its_group(engine: Any, clock: ManualClock) -> None:
    """Contract: C8, T3."""
    queue = engine.queue("events", {"transport": True})
    queue.enqueue([JOB._replace(group="ada")] * 50)

    def redeliver() -> None:
        claim(queue)
        clock.advance(3_600)
        settle(queue, claim(queue))

    assert 0 < cost(engine, redeliver, INDEX_ENTRIES + " WHERE indexrelname = 'jobs_overtaken'", 50) < 5


@pytest.mark.long
@pytest.mark.usefixtures("long_transaction")
def test_hand_overs_skip_their_dead_rows(engine: Any) -> None:
    """Contract: C8."""
    queue = engine.queue("mail", {"ordered": True})
    queue.enqueue([JOB._replace(group="busy")] * 500)
    held = claim(queue)

    def cycle() -> None:
        held[:] = queue.exchange(held, ClaimRequest("worker", 1))[1].claims
        assert held

    fresh = cost(engine, cycle, INDEX_ENTRIES, 50)
    for _ in range(300):
        cycle()

    assert cost(engine, cycle, INDEX_ENTRIES, 50) < fresh + 50


def test_a_hand_over_writes_each_job_once(engine: Any) -> None:
    queue = engine.queue("mail", {"ordered": True})
    queue.enqueue([JOB._replace(group=f"group {number % 10}") for number in range(50)])
    held = claim(queue, 10)

    def cycle() -> None:
        held[:] = queue.exchange(held, ClaimRequest("worker", 10))[1].claims

    assert cost(engine, cycle, "SELECT n_tup_upd FROM pg_stat_user_tables WHERE relname = 'jobs'", 4) == 10


def test_empty_groups_are_deleted_without_a_sweep(engine: Any, clock: ManualClock, postgres_url: str) -> None:
    """Contract: L8."""
    queue = engine.queue("events", {"transport": True})
    for number in range(10):
        queue.enqueue([JOB._replace(group=f"group {number}")])
        settle(queue, claim(queue))
        clock.advance(61)

    with psycopg.connect(postgres_url) as connection:
        assert connection.execute("SELECT count(*) FROM rota.groups").fetchone() == (2,)


def test_nested_statements_per_job(engine: Any, postgres_url: str) -> None:
    queue = engine.queue("mail", {})
    statements: list[str] = []
    counts = []
    with psycopg.connect(postgres_url, autocommit=True) as connection:
        connection.add_notice_handler(lambda notice: statements.append(notice.message_primary or ""))
        connection.execute(EXPLAIN_NESTED_STATEMENTS)

        def execute(statement: Statement, values: Any, *, read_only: bool) -> Any:
            return connection.execute(statement.text.replace("{schema}", "rota"), values).fetchall()

        engine.executor.execute = execute
        for _ in range(5):
            statements.clear()
            queue.enqueue([JOB])
            settle(queue, claim(queue))
            counts.append(len(statements))

    assert 3 < median(counts) <= 17, "\n".join(statements)
