"""What Celery's settings mean for Rota."""

from __future__ import annotations

import logging
from contextlib import suppress
from typing import Any

from celery import Celery, signals
from celery.utils.time import rate

logger = logging.getLogger("rota.celery")

_POOLS = ("prefork", "processes", "threads", "solo")
_IGNORED = {
    "worker_send_task_events": "use `rota web`",
    "task_send_sent_event": "use `rota web`",
    "worker_max_tasks_per_child": "pass --max-jobs",
    "worker_max_memory_per_child": "pass --max-memory",
}


def check(celery: Celery, *, would_deadlock: bool) -> None:
    """Raise `ValueError` for all the settings that would change the results of tasks."""
    conf = celery.conf
    has_fanout = any(queue.exchange and queue.exchange.type == "fanout" for queue in celery.amqp.queues.values())
    problems = {
        "Django and Rota share a SQLite file, so a task sent inside atomic() would wait for its own transaction: "
        'write "celery": {"app": ..., "atomic": True} in the OPTIONS of TASKS': would_deadlock,
        f"result_backend={conf.result_backend!r} needs a broker: use a database or Redis": (
            str(celery.backend_cls or conf.result_backend).startswith(("rpc", "amqp"))
        ),
        "task_protocol=1 is not supported: remove it": conf.task_protocol == 1,
        f"worker_pool={conf.worker_pool!r} is not supported: use prefork or threads": conf.worker_pool not in _POOLS,
        "task_queues has a broadcast queue: use app.store.notify() and listen()": has_fanout,
        "worker_direct is not supported: give each worker a queue of its own": conf.worker_direct,
        "custom bootsteps need Celery's worker: use worker signals, or --health for probes": any(celery.steps.values()),
    }
    if found := [problem for problem, is_present in problems.items() if is_present]:
        raise ValueError("\n  ".join(["Rota cannot run this Celery app:", *found]))


def warn_about_ignored(celery: Celery) -> None:
    """Log one warning for the settings that have no effect, and do not change the results of tasks."""
    ignored = [f"{name} ({advice})" for name, advice in _IGNORED.items() if celery.conf.get(name)]
    if signals.heartbeat_sent.receivers:
        ignored.append("receivers of heartbeat_sent (pass --health)")
    if ignored:
        logger.warning("Rota's worker ignores %s", ", ".join(ignored))


def queues(celery: Celery) -> list[str]:
    """Return the queues that the settings, the tasks and the beat schedule name."""
    conf = celery.conf
    named = [getattr(task, "queue", None) for task in celery.tasks.values()]
    named += [(entry.get("options") or {}).get("queue") for entry in conf.beat_schedule.values()]
    for name, task in celery.tasks.items():
        with suppress(Exception):  # A router function may need the real arguments.
            named.append(celery.amqp.router.route({}, name, (), {}, task)["queue"])
    return list(dict.fromkeys(getattr(queue, "name", queue) for queue in [*celery.amqp.queues, *named] if queue))


def uses_processes(celery: Celery) -> bool:
    """Return whether tasks run in child processes rather than threads."""
    return celery.conf.worker_pool in ("prefork", "processes")


def concurrency(celery: Celery) -> int | None:
    """Return the number of tasks to run at once, if it is set."""
    return 1 if celery.conf.worker_pool == "solo" else int(celery.conf.worker_concurrency or 0) or None


def is_redis(celery: Celery) -> bool:
    """Return whether the broker that Rota replaces is Redis."""
    return any(scheme in str(celery.conf.broker_url).partition("://")[0] for scheme in ("redis", "sentinel", "valkey"))


def rate_limit(task: Any) -> float:
    """Return a task's rate limit per second, or 0."""
    return float(rate(task.rate_limit)) if task.rate_limit and not task.app.conf.worker_disable_rate_limits else 0
