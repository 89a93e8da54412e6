"""What the application's own process does. It runs each function that is named on its input, and prints the result."""

from __future__ import annotations

import json
import sys
import threading
import time
from datetime import UTC, datetime, timedelta
from typing import Any

from celery import chord, group
from celery.utils.nodenames import worker_direct
from kombu import Exchange, Queue

from contrib.celery import shop
from contrib.celery.shop import FOLDER, app, early, echo, recorded
from support.wait import WAIT_TIMEOUT, until

NODE = "first@shop"
WAIT: dict[str, Any] = {"timeout": WAIT_TIMEOUT}
REPLY: dict[str, Any] = {"destination": [NODE], "reply": True, **WAIT}


def send(name: str, *args: Any, **options: Any) -> str:
    return str(app.tasks[name].apply_async(args, **options).id)


def send_many(name: str, keys: list[str], *args: Any, delay: float = 0) -> list[str]:
    """Send a task for each key. With a delay, all become ready at the same instant."""
    eta = datetime.now(UTC) + timedelta(seconds=delay) if delay else None
    return [send(name, key, *args, eta=eta) for key in keys]


def failure(task_id: str) -> str:
    return type(app.AsyncResult(task_id).get(propagate=False, **WAIT)).__name__


def states(task_ids: list[str]) -> dict[str, str]:
    return {task_id: app.AsyncResult(task_id).state for task_id in task_ids}


def get(name: str, *args: Any, **options: Any) -> Any:
    return app.tasks[name].apply_async(args, **options).get(**WAIT)


def inspect(command: str, node: str = NODE) -> Any:
    # On Redis, a worker that has just started misses commands.
    return until(getattr(app.control.inspect([node], timeout=3), command))[node]


def canvas() -> list[Any]:
    chained = (echo.s(1) | echo.s() | echo.s()).delay()
    joined = chord([echo.s(number) for number in range(10)], shop.total.s()).delay()
    return [each.get(**WAIT) for each in (chained, joined, group(echo.s("a"), echo.s("b")).delay())]


def retries() -> list[Any]:
    send("flaky_without_backend", "no backend")
    until(lambda: recorded("start").count("no backend") == 2)
    return [get("flaky", "flaky"), get("requeue", "requeued", 5), recorded("start").count("requeued")]


def delays() -> list[Any]:
    due_at = time.time() + 0.5
    expired = early.apply_async(["expired"], countdown=0.2, expires=0.1)
    result = [get("early", "delayed", countdown=0.5), time.time() >= due_at]
    until(lambda: expired.state == "REVOKED")
    return [*result, "expired" in recorded("start")]


def payloads() -> list[Any]:
    text = "é\0" * 400_000
    app.conf.task_protocol, old = 1, app.amqp.create_task_message
    app.amqp.create_task_message = app.amqp.as_task_v1
    first_protocol = get("echo", "old", countdown=0.1, delivery_mode=1)
    app.conf.task_protocol, app.amqp.create_task_message = 2, old
    return [get("echo", text) == text, get("echo", "pickled", serializer="pickle", compression="zlib"), first_protocol]


def inspection() -> dict[str, Any]:
    task_id = send("late", "inspected", "inspection")
    until(lambda: "inspected" in recorded("start"))
    # The solo pool answers only between tasks.
    active = [task_id] if app.conf.worker_pool == "solo" else [task["id"] for task in until(lambda: inspect("active"))]
    (FOLDER / "inspection").touch()
    return {
        "active": active == [task_id],
        "ping": inspect("ping", get("describe")["node"]),
        "absent": app.control.ping(["absent@shop"], timeout=0.3),
        "queues": "videos" in [queue["name"] for queue in inspect("active_queues")],
        "registered": "echo" in inspect("registered"),
        "stats": inspect("stats")["total"]["late"],
        "conf": inspect("conf")["worker_direct"],
    }


def control(command: str, *arguments: Any) -> Any:
    inspect("ping")
    return getattr(app.control, command)(*arguments, **REPLY)[0][NODE]


def revocation() -> list[Any]:
    inspect("ping")
    result = early.apply_async(["revoked"], queue="later")
    app.control.revoke(result.id, **REPLY)
    app.control.add_consumer("later", **REPLY)
    get("echo", "behind it", queue="later")
    until(result.ready)
    app.control.cancel_consumer("later", **REPLY)
    return [result.state, "revoked" in recorded("start")]


def events() -> list[str]:
    seen: list[dict[str, Any]] = []
    with app.connection() as connection:
        receiver = app.events.Receiver(connection, handlers={"*": seen.append})
        threading.Thread(target=receiver.capture, daemon=True).start()
        until(lambda: seen)
        task_id = send("echo", "watched")
        until(lambda: sum(event.get("uuid") == task_id for event in seen) == 4)
        receiver.should_stop = True
    return sorted(event["type"] for event in seen if event.get("uuid") == task_id)


def routing() -> dict[str, int]:
    expected = {"news.sports": 2, "news.world": 1, "video": 1, "transient": 1, "direct": 1}
    for key in "news.sports", "news.world":
        send("early", key, exchange="feeds", routing_key=key, declare=[Exchange("feeds", "topic")])
    send("early", "video", exchange="media", routing_key="video")
    send("early", "transient", queue=Queue("transient", Exchange("transient", delivery_mode=1), auto_delete=True))
    send("early", "direct", queue=worker_direct(NODE))
    until(lambda: all(recorded("end").count(key) >= count for key, count in expected.items()))
    return {key: recorded("start").count(key) for key in expected}


def length(queue: str) -> int:
    with app.connection() as connection:
        return int(connection.default_channel.queue_declare(queue, passive=True).message_count)


def lengths() -> list[int]:
    for _ in range(7):
        send("echo", "unwanted", queue="idle")
    with app.connection() as connection:
        channel = connection.default_channel
        return [length("idle"), channel.queue_purge("idle"), channel.queue_declare("idle", durable=True).message_count]


def priorities() -> list[str]:
    for priority in 6, 0, 9, 3, 0:
        send("echo", f"priority {priority}", queue="urgent", priority=priority)
    app.control.add_consumer("urgent", **REPLY)
    until(lambda: len(_received("priority")) == 5)
    return _received("priority")


def rate_limits() -> int:
    results = [shop.limited.delay(f"limited {number}") for number in range(12)]
    return len({result.get(**WAIT) for result in results})


def extensions() -> bool:
    until((FOLDER / "alive").exists)
    return bool(get("describe")["is_set_up"])


def commands_during_a_backlog() -> Any:
    for _ in range(8):
        send("endless")
    return inspect("ping")


def broadcasts(workers: int, declares: bool) -> list[int]:
    exchanges = [Exchange(name, "fanout") for name in ("everyone", "unlisted") if declares]
    send("early", "everyone", queue="everyone", declare=exchanges)
    send("early", "unlisted", exchange="unlisted", routing_key="celery", declare=exchanges)
    until(lambda: recorded("end").count("everyone") >= workers and recorded("end").count("unlisted") >= workers)
    return [recorded("start").count(key) for key in ("everyone", "unlisted")]


def replies() -> list[Any]:
    """Use the `rpc://` backend."""
    polled, text = echo.delay("polled"), "x" * 50_000
    results = [echo.delay(number) for number in range(20)]
    until(polled.ready)
    return [polled.result, [result.get(**WAIT) for result in reversed(results)], get("echo", text) == text]


def start_chain(key: str, gate: str) -> None:
    chord([early.s(f"{key} {number}", gate) | echo.s() for number in range(2)], early.si(f"{key} joined")).delay()


def start_links(key: str, gate: str) -> None:
    (early.si(key, gate) | early.si(f"{key} next")).delay()


def start_fragile_canvas() -> None:
    """Start a chain and a chord whose first tasks fail. The last task of each has its key as its ID."""
    (shop.fragile.si("link") | early.si("chain").set(task_id="chain")).delay()
    chord([shop.fragile.si("part"), echo.si(1)], early.si("chord").set(task_id="chord")).delay()


def send_with_errback(key: str, gate: str, time_limit: float, **route: str) -> str:
    # Celery calls an errback directly, without sending it, if it takes more than one argument.
    return send("early", key, gate, time_limit=time_limit, link_error=echo.si(f"{key} errback").set(**route))


def send_in_transaction(key: str, commit: bool) -> Any:
    """Return a worker's reply to a control message that is sent inside the same transaction."""
    from django.db import transaction

    with transaction.atomic():
        send("early", key)
        transaction.set_rollback(not commit)
        return inspect("ping")


def send_large(key: str, size: int) -> str:
    return send("early", key, headers={"padding": "x" * size})


def send_unroutable_beside_a_worker() -> None:
    from celery.contrib.testing.worker import start_worker

    with start_worker(app, perform_ping_check=False):
        get("echo", "routed")
        send("echo", "lost", exchange="unbound", routing_key="nowhere")


def migrate() -> None:
    from django.core.management import call_command

    call_command("migrate", verbosity=0)


def _received(prefix: str) -> list[str]:
    return [key for key in recorded("received") if key and key.startswith(prefix)]


if __name__ == "__main__":
    for line in sys.stdin:
        name, arguments, options = json.loads(line)
        try:
            reply = {"result": globals()[name](*arguments, **options)}
        except Exception as error:
            reply = {"error": "\n".join([f"{type(error).__name__}: {error}", *getattr(error, "__notes__", ())])}
        print(json.dumps(reply), flush=True)
