"""What needs attention, and how each queue is doing."""

from __future__ import annotations

from bisect import bisect
from collections import Counter, defaultdict
from functools import partial
from typing import NamedTuple

from rota.client.options import DeadLetterFilter
from rota.client.records import ErrorGroup, MetricPoint, QueueOverview, Schedule, WorkerRecord
from rota.core.rules import COUNT_LIMIT
from rota.web.attention import MOST_GROUPS, Now, QueueNow, find_problems, headline
from rota.web.charts import Chart, chart
from rota.web.figures import PerMinute, empty_in, per_minute, rate
from rota.web.frame import Context, Page
from rota.web.texts import clock, counted, number, relative, span

_HOUR = 3_600
# How many queues are shown at most. The page of all queues shows the others.
_MOST_QUEUES = 100
# What is read at most. The pages for failures and schedules show the rest.
_MOST_CAUSES, _MOST_SCHEDULES = 100, 200
# Queues are sorted by the age of their oldest job, but only roughly, so that they keep their places for a while.
_AGES = (60, 300, 3_600, 86_400)


class Row(NamedTuple):
    """The texts about one queue."""

    name: str
    problem: str | None
    ready: str
    oldest: str
    running: str
    rate: str
    empty_in: str
    chart: Chart


async def now(context: Context) -> Page:
    """Show the problems first, then the queues."""
    context.now, page = await context.remember("now", partial(_look, context))
    return page


async def _look(context: Context) -> tuple[float, Page]:
    """Return the page, and the time that it shows."""
    store, at = context.store, context.now
    overview = {seen.name: seen for seen in await store.overview()}
    tallies, backlogs = defaultdict[str, list[MetricPoint]](list), defaultdict[str, list[MetricPoint]](list)
    for tally in await store.metrics():
        tallies[tally.queue].append(tally)
    if not (overview or tallies):
        return at, Page("first.html", "No jobs yet")
    workers = await store.workers()
    schedules = await store.schedules.list(limit=_MOST_SCHEDULES)
    for backlog in await store.metrics(minutes=7):
        if backlog.ready is not None:
            backlogs[backlog.queue].append(backlog)
    running = [worker for worker in workers if not worker.lost]
    served = Counter(name for worker in running for name in worker.queues)

    queues, rows, causes, done = list[QueueNow](), list[Row](), list[tuple[str, ErrorGroup]](), 0
    # The jobs of a fast queue are gone before anybody sees them.
    for name in sorted(overview.keys() | tallies.keys()):
        seen = overview.get(name) or _nothing_left(name)
        handle, minutes = store.queue(seen.name), per_minute(tallies[seen.name], at)
        groups = await handle.groups(paused=True, limit=MOST_GROUPS) if seen.has_paused_groups else []
        if seen.has_dead:
            found = await handle.failures(DeadLetterFilter(since=at - _HOUR), limit=_MOST_CAUSES)
            causes += [(seen.name, cause) for cause in found]
        speed = rate(minutes.done, at)
        left = empty_in(seen.ready, speed, backlogs[seen.name], at)
        queues.append(QueueNow(seen, served[seen.name], left, [group for group in groups if group.jobs]))
        rows.append(_row(queues[-1], speed, minutes))
        done += sum(minutes.done)

    unknown = {job for worker in running for job in worker.unknown}
    problems = find_problems(Now(at, queues, len(running), causes, schedules, unknown))
    heading, title = headline(len(problems))
    order = sorted(range(len(rows)), key=lambda index: _rank(queues[index]))
    values = {
        "heading": heading,
        "problems": problems,
        "rows": [rows[index] for index in order[:_MOST_QUEUES]],
        "others": len(rows[_MOST_QUEUES:]),
        "facts": {
            "Workers": _describe_workers(workers),
            "Next schedule": _describe_next(schedules, at),
            "Done in the last hour": counted(done, "job"),
            "Store": context.place or "in memory",
        },
    }
    return at, Page("now.html", title, values)


def _nothing_left(name: str) -> QueueOverview:
    return QueueOverview(
        name=name,
        ready=0,
        running=0,
        oldest_ready_age=None,
        has_dead=False,
        has_paused_groups=False,
        paused=False,
        since=None,
        until=None,
        reason=None,
    )


def _rank(queue: QueueNow) -> tuple[bool, int, str]:
    """Return what sorts queues: those with a problem first, then the ones with old jobs."""
    return queue.problem is None, -bisect(_AGES, queue.waited), queue.name


def _row(queue: QueueNow, speed: float, minutes: PerMinute) -> Row:
    seen = queue.seen
    done, dead = sum(minutes.done), sum(minutes.dead)
    label = f"In the last hour, {counted(done, 'job')} done" + f" and {number(dead)} dead" * bool(dead)
    return Row(
        name=seen.name,
        problem=queue.problem,
        ready=number(seen.ready, seen.ready >= COUNT_LIMIT),
        oldest="–" if seen.oldest_ready_age is None else span(round(seen.oldest_ready_age)),
        running=number(seen.running, seen.running >= COUNT_LIMIT),
        rate=number(speed) if speed >= 1 or not speed else "< 1",
        empty_in="–" if queue.is_held_up else queue.empty_in or "–",
        chart=chart(minutes.done, minutes.dead, label),
    )


def _describe_workers(workers: list[WorkerRecord]) -> str:
    running = [worker for worker in workers if not worker.lost]
    if not running:
        return "none"
    hosts = {worker.host for worker in running}
    lost = len(workers) - len(running)
    return f"{len(running)} on {counted(len(hosts), 'host')}" + f", {lost} lost in the last 2 hours" * bool(lost)


def _describe_next(schedules: list[Schedule], at: float) -> str:
    active = [schedule for schedule in schedules if not schedule.paused and schedule.next_at > at]
    if not active:
        return "none"
    first = min(active, key=lambda schedule: schedule.next_at)
    return f"{first.name} at {clock(first.next_at, at)}, {relative(round(first.next_at), round(at))}"
