"""What needs attention, most urgent first: one line for each problem, with one link (see ``find_problems``)."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from markupsafe import Markup

from rota.client.records import is_late
from rota.core.rules import COUNT_LIMIT, DIED
from rota.web.figures import GROWS
from rota.web.texts import clock, counted, number, period, words

if TYPE_CHECKING:
    from rota.client.records import ErrorGroup, Group, QueueOverview, Schedule

# Workers are restarted all the time, and then jobs wait for a moment.
_WITHOUT_WORKER = 10
_OLD = 300
# More problems of one kind than these become one line.
_MOST_LINES = 3
# More paused groups of a queue are not looked at.
MOST_GROUPS = 100


class QueueNow(NamedTuple):
    """A queue, and what is known about its last minutes."""

    seen: QueueOverview
    workers: int = 0
    """How many workers take its jobs."""
    empty_in: str | None = None
    """See ``figures.empty_in``."""
    groups: Sequence[Group] = ()
    """Its paused groups with jobs."""

    @property
    def name(self) -> str:
        """The name of the queue."""
        return self.seen.name

    @property
    def waited(self) -> float:
        """For how many seconds the oldest ready job has waited."""
        return self.seen.oldest_ready_age or 0

    @property
    def lacks_worker(self) -> bool:
        """Whether ready jobs wait because no worker takes them."""
        return not (self.workers or self.seen.running or self.seen.paused) and self.waited >= _WITHOUT_WORKER

    @property
    def is_held_up(self) -> bool:
        """Whether none of its jobs can start."""
        return self.seen.paused or self.lacks_worker

    @property
    def falls_behind(self) -> bool:
        """Whether old jobs wait while more and more come."""
        return self.waited > _OLD and self.empty_in == GROWS and not self.is_held_up

    @property
    def problem(self) -> str | None:
        """What is wrong, in two words."""
        if self.seen.paused:
            return "paused"
        if self.lacks_worker:
            return "no worker"
        if self.groups:
            return f"{_number(self.groups)} paused"
        return "falls behind" if self.falls_behind else None


class Now(NamedTuple):
    """What was read of a store."""

    at: float
    queues: Sequence[QueueNow]
    workers: int
    causes: Sequence[tuple[str, ErrorGroup]] = ()
    """Queues, and why jobs died there in the last hour."""
    schedules: Sequence[Schedule] = ()
    unknown: Collection[tuple[str, str | None]] = ()
    """Queues, and the names of their jobs for which workers have no handler."""


class Problem(NamedTuple):
    """A sentence, an explanation, since when, and a link to the page that shows more."""

    title: str
    text: str
    when: str
    action: str
    path: str
    query: Mapping[str, Any]


def find_problems(now: Now) -> list[Problem]:
    """Return what needs attention, in the order in which an operator should look at it."""
    return [
        *_deaths(now),
        *_missing_workers(now),
        *_unknown_names(now),
        *_suspensions(now),
        *_old_jobs(now),
        *_missed_runs(now),
    ]


def headline(problems: int) -> tuple[str, str]:
    """Return the heading of the page and the title of its tab."""
    if not problems:
        return "Everything runs", "Everything runs"
    needs = "needs" if problems == 1 else "need"
    return f"{counted(problems, 'thing')} {needs} attention", f"{problems} {needs} attention"


# -- Each kind of problem ----------------------------------------------------------------------------------------------


def _deaths(now: Now) -> Iterator[Problem]:
    if not now.causes:
        return
    causes = [cause for _, cause in now.causes]
    queue, most = max(now.causes, key=lambda found: found[1].count)
    count = counted(sum(cause.count for cause in causes), "job", any(cause.capped for cause in causes))
    which = "The cause is" if len(causes) == 1 else f"They have {len(causes)} causes. The most frequent is"
    yield Problem(
        f"{count} died in the last hour",
        Markup("{} <code>{}</code> in <code>{}</code>.").format(which, most.error, queue),
        period(min(cause.first_at for cause in causes), max(cause.last_at for cause in causes), now.at),
        "See causes",
        "/failures",
        {"since": "1h"},
    )


def _missing_workers(now: Now) -> Iterator[Problem]:
    queues = [queue for queue in now.queues if queue.lacks_worker]
    if queues and not now.workers:
        # That page says how to start one.
        yield _waiting("No worker runs", queues, now)._replace(action="How to start one", path="/workers", query={})
    elif len(queues) > _MOST_LINES:
        yield _waiting(f"No worker takes jobs from {len(queues)} queues", queues, now)
    else:
        for queue in queues:
            yield _waiting(f"No worker takes jobs from {queue.name}", [queue], now)


def _unknown_names(now: Now) -> Iterator[Problem]:
    if not now.unknown:
        return
    queue, name = min(now.unknown, key=lambda job: (job[0], job[1] or ""))
    if len(now.unknown) > 1:
        title = f"Workers do not have {len(now.unknown)} tasks"
    elif name is None:
        title = "Workers do not have a handler for jobs without a name"
    else:
        title = f"Workers do not have the task {name}"
    advice = "Start the workers again if the code is new, or name its module in App(modules=…)."
    yield Problem(title, f"Jobs in {queue} wait. {advice}", "", "See jobs", "/jobs", {"queue": queue, "name": name})


def _old_jobs(now: Now) -> Iterator[Problem]:
    queues = [queue for queue in now.queues if queue.falls_behind]
    if len(queues) > _MOST_LINES:
        yield _waiting(f"More jobs come to {len(queues)} queues than are done", queues, now)
    else:
        for queue in queues:
            yield _waiting(f"More jobs come to {queue.name} than are done", [queue], now)


def _waiting(title: str, queues: Sequence[QueueNow], now: Now) -> Problem:
    oldest = max(queues, key=lambda queue: queue.waited)
    where = f" in {len(queues)} queues" if len(queues) > 1 else ""
    text = f"{_ready_jobs(queues)}{where}. The oldest has waited for {words(oldest.waited)}."
    since = _since(now.at - oldest.waited, now)
    return Problem(title, text, since, "See queue", "/jobs", {"queue": oldest.name})


def _ready_jobs(queues: Sequence[QueueNow]) -> str:
    ready = [queue.seen.ready for queue in queues]
    return f"{counted(sum(ready), 'job', max(ready) >= COUNT_LIMIT)} {'is' if sum(ready) == 1 else 'are'} ready"


def _suspensions(now: Now) -> Iterator[Problem]:
    for queue in now.queues:
        seen = queue.seen
        if seen.paused:
            if seen.ready and _is_long(seen.until, now):
                text, link = f"{_sentence(seen.reason)}{_ready_jobs([queue])}.", {"queue": seen.name}
                title = f"Queue {seen.name} is paused"
                yield Problem(title, text, _since(seen.since, now), "See queue", "/jobs", link)
        elif groups := [group for group in queue.groups if _is_long(group.until, now)]:
            yield _paused_groups(seen.name, groups, now)


def _paused_groups(queue: str, groups: Sequence[Group], now: Now) -> Problem:
    first = min(groups, key=lambda group: group.since or 0)
    when = _since(first.since, now)
    if len(groups) > 1:
        title = f"{_number(groups)} groups of {queue} are paused"
        text = f"The first one was {first.name}. The jobs in these groups wait."
        return Problem(title, text, when, "See groups", "/groups", {"queue": queue, "paused": 1})
    text = f"{counted(first.jobs, 'job')} {'waits' if first.jobs == 1 else 'wait'} behind it"
    if DIED.match(first.reason or ""):
        text = f"One of its jobs died. {text}, to keep their order."
    else:
        text = f"{_sentence(first.reason)}{text}."
    title = f"Group {first.name} of {queue} is paused"
    return Problem(title, text, when, "See group", "/jobs", {"queue": queue, "group": first.name})


def _is_long(until: float | None, now: Now) -> bool:
    """Return whether a suspension lasts. Jobs ask for short ones when they have called a service that is busy."""
    return until is None or until - now.at > _OLD


def _number(groups: Sequence[Group]) -> str:
    return number(len(groups), len(groups) == MOST_GROUPS)


def _sentence(reason: str | None) -> str:
    return f"The reason is “{reason}”. " if reason else ""


def _since(instant: float | None, now: Now) -> str:
    return "" if instant is None else f"since {clock(instant, now.at)}"


def _missed_runs(now: Now) -> Iterator[Problem]:
    missed = [schedule for schedule in now.schedules if is_late(schedule, now.at)]
    if len(missed) > _MOST_LINES:
        yield _missed(f"{len(missed)} schedules have missed a run", missed, now)
    else:
        for schedule in missed:
            yield _missed(f"Schedule {schedule.name} has missed a run", [schedule], now)


def _missed(title: str, schedules: Sequence[Schedule], now: Now) -> Problem:
    if not now.workers:
        text = "No worker runs, and only workers enqueue the jobs of schedules."
    elif all(schedule.declared for schedule in schedules):
        text = "No running worker has it in its code. If it was removed there, delete it here, too."
    else:
        text = "No worker has enqueued its job. The logs of the workers may say why."
    since = _since(min(schedule.next_at for schedule in schedules), now)
    return Problem(title, text, since, "See schedules", "/schedules", {})
