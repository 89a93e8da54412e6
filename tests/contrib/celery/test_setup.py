"""URLs, options, errors and Django."""

from __future__ import annotations

import json
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import celery
import pytest
from kombu import Connection

import rota
import rota.contrib.celery
from rota.contrib.celery.outages import try_briefly
from rota.contrib.celery.worker import keep_sent_tasks
from rota.utils.timeouts import reply_timeout
from support.wait import WAIT_TIMEOUT, until

from ..django.project import database_settings
from .conftest import ClientError, Deploy, on


@pytest.mark.parametrize(
    ("arguments", "error", "message"),
    [
        ({"hostname": "rota+mysql://ada:hunter2@db/shop"}, ValueError, "is not the URL of an engine"),
        ({"hostname": "rota+memory://"}, ValueError, "use a durable store"),
        ({"transport": "rota"}, ValueError, "names no store"),
        ({"hostname": "rota+redis://:hunter2@a;rota+redis://b"}, ValueError, "name all servers in one URL"),
        ({"hostname": "rota+redis://a", "ssl": True}, ValueError, "broker_use_ssl does not apply"),
        ({"hostname": "rota+redis://a", "transport_options": {"keep_done": -1}}, ValueError, "keep_done"),
        ({"hostname": "rota+redis://a", "transport_options": {"max_attempts": 0}}, ValueError, "max_attempts"),
        ({"hostname": "rota+redis://a", "transport_options": {"highest_first": "no"}}, TypeError, "True or False"),
    ],
)
def test_bad_settings_get_a_clear_error(arguments: dict[str, Any], error: type[Exception], message: str) -> None:
    with pytest.raises(error, match=message) as raised:
        Connection(**arguments).ensure_connection()
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("options", "advice"),
    [
        ({"global_keyprefix": "staging:"}, "prefix=NAME"),
        ({"schema": "staging"}, "schema=NAME"),
        ({"fanout_prefix": "/staging."}, "prefix=NAME"),
        ({"queue_name_prefix": "staging-"}, "schema=NAME"),
        ({"queue_tablename": "staging_queue"}, "schema=NAME"),
        ({"master_name": "main"}, "master_name=NAME"),
        ({"sentinel_kwargs": {"password": "hunter2"}}, "sentinel_password=PASSWORD"),
        ({"connect_args": {"sslmode": "verify-full", "password": "hunter2"}}, "in the broker URL"),
    ],
)
def test_an_option_that_separates_or_secures_is_refused(options: dict[str, Any], advice: str) -> None:
    """Contract: Y1."""
    with pytest.raises(ValueError, match=f"^{next(iter(options))} does not apply.*{advice}") as raised:
        Connection("rota+redis://a", transport_options=options).ensure_connection()
    assert "hunter2" not in str(raised.value)


@on("sqlite")
def test_options_that_only_tune_are_harmless(url: str) -> None:
    options = {"visibility_timeout": 60, "socket_timeout": 5, "fanout_prefix": True, "global_keyprefix": ""}
    with Connection(f"rota+{url}", transport_options=options) as connection:
        assert connection.ensure_connection().connected


@pytest.mark.long
@on("valkey")
def test_a_key_prefix_is_refused_and_the_advice_separates_applications(deploy: Deploy, url: str) -> None:
    """Contract: Y1."""
    shop = deploy(broker_transport_options={"global_keyprefix": "staging:"})
    assert shop.worker().wait(WAIT_TIMEOUT) == 1
    assert "global_keyprefix does not apply" in shop.log
    with pytest.raises(ClientError, match="global_keyprefix does not apply"):
        shop.call("send", "echo", "refused")

    production = deploy(f"{url}&prefix=production")
    staging = deploy(f"{url}&prefix=staging", result_backend_transport_options={"global_keyprefix": "staging:"})
    staging.worker()
    production.call("send", "echo", "production")

    assert staging.call("get", "echo", "staging") == "staging"
    with rota.open(f"{url}&prefix=production") as store:
        assert store.queue("celery").stats().pending == 1


@pytest.mark.parametrize("url", ["postgresql://ada:hunter2@db/shop", "redis+cluster://db?password=hunter2"])
def test_a_connection_and_its_clones_keep_the_password_to_themselves(url: str) -> None:
    original = Connection(f"rota+{url}")
    for connection in original, original.clone(), original.clone().clone():
        shown = [connection.as_uri(), repr(connection), connection.info() | {"password": None}]
        assert "hunter2" not in str(shown)
        assert connection.as_uri(include_password=True) == f"rota+{url}"


@pytest.mark.long
@on("sqlite")
def test_an_unroutable_task_raises_and_priorities_can_be_reversed(deploy: Deploy, url: str) -> None:
    """Y1, Y2."""
    environment = {"CELERY_LOADER": "rota.contrib.celery:Loader"}  # Instead of the import
    shop = deploy(url, environment, broker_transport_options={"highest_first": True})
    for priority in 0, 200, 5:
        shop.call("send", "echo", "sent", priority=priority)
    shop.call("send", "echo", "nobody listens", queue="everyone")

    with pytest.raises(ClientError, match=r"no queue is bound to the exchange 'feeds' with a key that matches 'news'"):
        shop.call("send", "echo", "lost", exchange="feeds", routing_key="news")
    with rota.open(url) as store:
        assert store.queues() == ["celery"]
        assert [job.payload["properties"]["priority"] for job in store.queue("celery").peek()] == [200, 5, 0]


@pytest.mark.long
@on("sqlite")
def test_an_unroutable_task_raises_beside_a_worker_in_a_thread(deploy: Deploy) -> None:
    """Y2."""
    with pytest.raises(ClientError, match="no queue is bound to the exchange 'unbound'"):
        deploy().call("send_unroutable_beside_a_worker")


SPAWNING_APP = """
import os
import billiard
from celery import Celery
import rota.contrib.celery

billiard.set_start_method("spawn", force=True)
os.environ["FORKED_BY_MULTIPROCESSING"] = "1"  # Celery 5.7 sets this by itself.
app = Celery(broker={url!r}, include=["spawned_tasks"])
app.conf.worker_proc_alive_timeout = 60
app.conf.beat_schedule = {{"tick": {{"task": "forward", "schedule": 0.5}}}}
"""
SPAWNED_TASKS = """
from celery import shared_task

@shared_task(name="forward")
def forward():
    forward.apply_async(queue="forwarded")
"""


@pytest.mark.long
@on("sqlite")
def test_spawned_processes_can_send_without_importing_the_app(deploy: Deploy, url: str, tmp_path: Any) -> None:
    """Y1."""
    (tmp_path / "spawning_app.py").write_text(SPAWNING_APP.format(url=f"rota+{url}"))
    (tmp_path / "spawned_tasks.py").write_text(SPAWNED_TASKS)
    shop = deploy(environment={"PYTHONPATH": str(tmp_path)})

    with rota.open(url) as store:
        worker = partial(shop.celery, "-A", "spawning_app", "worker", "-c", "1")
        if celery.VERSION >= (5, 7):
            worker("--beat", "--schedule", str(tmp_path / "schedule"))
        else:  # Celery 5.5 cannot spawn beat, whatever the broker.
            worker()
            shop.celery("-A", "spawning_app", "call", "forward")
        until(lambda: store.queue("forwarded").stats().pending)


@pytest.mark.parametrize("private", [{}, {"_cache": {1: object()}}])
def test_a_pool_without_the_expected_private_names_flushes_in_its_own_way(
    monkeypatch: pytest.MonkeyPatch, private: dict[str, Any]
) -> None:
    pool = SimpleNamespace(_pool=SimpleNamespace(flush=(own_flush := Mock()), **private))
    monkeypatch.setattr("celery.worker.state.should_stop", 0)
    keep_sent_tasks(pool)
    pool.flush()
    own_flush.assert_called_once_with()


def test_the_reply_timeout_stops_growing_in_a_long_outage() -> None:
    assert [try_briefly(reply_timeout.get, failures) for failures in (0, 1, 100, 10_000)] == [5, 10, 60, 60]


@pytest.mark.long
@on("postgresql")
@pytest.mark.parametrize("has_import", [True, False])
def test_a_worker_shows_no_password(deploy: Deploy, url: str, has_import: bool) -> None:
    url = url.replace("@", ":hunter2@")
    shop = deploy(url) if has_import else deploy(broker_url=url, broker_transport="rota.contrib.celery:Transport")
    shop.worker("-l", "DEBUG")

    assert shop.call("get", "echo", "works") == "works"
    replies = {command: shop.call("inspect", command) for command in ("stats", "conf", "report")}
    assert "error" not in replies["conf"]
    assert "hunter2" not in json.dumps(replies) + shop.log
    assert "transport:   rota+postgresql://postgres:***@" in shop.log
    assert shop.log.count(" store=postgresql:") == 1


@pytest.mark.long
@on("postgresql")
def test_a_worker_without_a_driver_stops_with_advice(deploy: Deploy, tmp_path: Any) -> None:
    (tmp_path / "psycopg.py").write_text("raise ImportError(name='psycopg')")
    shop = deploy(environment={"PYTHONPATH": str(tmp_path)})

    assert shop.worker().wait(WAIT_TIMEOUT) == 1
    assert "pip install 'rota-queue[postgres]'" in shop.log


@pytest.mark.long
@on("postgresql")
@pytest.mark.parametrize("atomic", [True, False])
def test_django_creates_the_schema_and_tasks_can_join_its_transactions(
    deploy: Deploy, empty_postgres_url: str, atomic: bool
) -> None:
    """Y5."""
    environment = {"SHOP_DATABASE": json.dumps(database_settings(empty_postgres_url))}
    shop = deploy(empty_postgres_url, environment, broker_transport_options={"atomic": True} if atomic else {})
    with pytest.raises(ClientError, match=r"(?s)rota migrate.*manage.py migrate"):
        shop.call("send", "early", "too soon")
    shop.call("migrate")
    shop.worker(worker_concurrency=1)

    assert shop.call("send_in_transaction", "rolled back", False) == {"ok": "pong"}
    shop.call("send_in_transaction", "committed", True)
    shop.call("send", "retry_in_transaction", "retried")

    until(lambda: shop.recorded("start").count("retried") == 2)
    assert shop.recorded("end") == (["committed"] if atomic else ["rolled back", "committed"])


@pytest.mark.parametrize(
    ("broker", "setting", "value"),
    [
        ("redis://127.0.0.1/0", "broker_vhost", "1"),
        ("redis://127.0.0.1?db=2", "broker_vhost", "0"),
        ("redis://127.0.0.1/0", "broker_port", 6380),
        ("redis://127.0.0.1/0", "broker_password", "hunter2"),
        ("redis://:hunter22@127.0.0.1/0", "broker_password", "hunter2"),
        ("postgresql://ada:hunter2@127.0.0.1/shop", "broker_user", "bob"),
        ("sqlite:///broker.db", "broker_vhost", "staging"),
    ],
)
def test_a_setting_that_disagrees_with_the_url_is_refused(broker: str, setting: str, value: object) -> None:
    """Contract: Y1."""
    app = celery.Celery(broker=f"rota+{broker}", set_as_current=False, config_source={setting: value})
    with pytest.raises(ValueError, match=f"^{setting}.* delete the setting") as raised:
        _ = app.connection_for_write().transport
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(
    ("broker", "settings"),
    [
        ("sqlite:///broker.db", {"vhost": "/", "password": "", "port": None}),
        ("redis://127.0.0.1", {"vhost": "0", "port": 6379, "user": "default"}),
        ("redis://ada:p%40ss@[::1]:6380/2", {"vhost": "/2", "port": "6380", "user": "ada", "password": "p@ss"}),
        ("redis+sentinel://127.0.0.1,127.0.0.1:26380/1?master_name=main", {"vhost": 1, "port": 26379}),
        ("postgresql:///shop?user=ada&password=a,b&port=6432", {"vhost": "shop", "port": 6432, "password": "a,b"}),
    ],
)
def test_settings_that_agree_with_the_url_are_accepted(broker: str, settings: dict[str, object]) -> None:
    """Contract: Y1."""
    config = {f"broker_{name}": value for name, value in settings.items()}
    connection = celery.Celery(broker=f"rota+{broker}", set_as_current=False, config_source=config).connection()
    assert connection.clone().as_uri(include_password=True) == f"rota+{broker}"
