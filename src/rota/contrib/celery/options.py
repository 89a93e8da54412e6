"""The transport options."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any, NamedTuple

from rota.client.options import default_attempts, job_options
from rota.engines.base.options import number_setting
from rota.model.rules import DEFAULT_JOB_OPTIONS
from rota.utils import units
from rota.utils.quoting import describe_setting

# The options of kombu's own transports that Rota must not ignore. These choose where messages are kept, so two
# applications that differ only in one of them would run each other's tasks.
SEPARATING_OPTIONS = (
    *("global_keyprefix", "fanout_prefix"),  # Redis
    *("queue_name_prefix", "conn_string"),  # PGMQ. SQS, Azure and Google Pub/Sub have the prefix too.
    *("predefined_queues", "predefined_exchanges", "region", "regioninfo", "port"),  # SQS
    *("queue_tablename", "message_tablename", "execution_options"),  # SQLAlchemy
    *("default_hostname", "default_port", "default_database"),  # MongoDB
    *("messages_collection", "routing_collection", "broadcast_collection", "queues_collection"),  # MongoDB
    *("data_folder_in", "data_folder_out", "control_folder"),  # The file system
    *("host", "virtual_host"),  # AMQP
    *("prefix", "schema"),  # Rota's own, which it reads only from the URL
)
# These select a Sentinel primary, or can hold credentials or TLS settings.
CONNECTION_OPTIONS = (
    *("master_name", "sentinel_kwargs"),  # Redis Sentinel
    *("is_secure", "sts_role_arn", "client-config", "secure"),  # SQS and SoftLayer
    *("connect_args", "creator"),  # SQLAlchemy
    *("ssl", "userid", "username", "password", "login_method", "login_response", "authentication"),  # AMQP and MongoDB
    *("ssl_keyfile", "ssl_certfile", "ssl_trustfile", "sasl_mechanisms"),  # Qpid
    *("security_protocol", "sasl_mechanism"),  # Kafka
    *("kafka_common_config", "kafka_producer_config", "kafka_consumer_config", "kafka_admin_config"),
)


class TransportOptions(NamedTuple):
    """The members of `broker_transport_options` that Rota reads. `Transport` documents them."""

    highest_first: bool = False
    atomic: bool | str = False
    keep_done: float = 0
    keep_dead: float | None = None
    lease: float = 30
    max_attempts: float = 20
    queue_order_strategy: str = "round_robin"


def read_options(given: Mapping[str, Any]) -> TransportOptions:
    """Validate the options. Other names are ignored if that is safe: kombu keeps its retry policy among them."""
    _refuse_foreign_options(given)
    options = TransportOptions(**{name: given[name] for name in TransportOptions._fields if name in given})
    if not isinstance(options.highest_first, bool):
        raise TypeError(f"highest_first must be True or False, got {describe_setting(options.highest_first)}")
    # Django would quote an unknown alias, so a URL or a printed dict of settings must not reach it.
    if not isinstance(options.atomic, bool | str) or re.search(r"://|[{=]", str(options.atomic)):
        wrong = describe_setting(options.atomic)
        raise TypeError(f"atomic must be True, False or an alias in Django's DATABASES, got {wrong}")
    for name in ("keep_done", "keep_dead", "lease", "max_attempts"):
        if given.get(name) is not None:
            number_setting(given[name], name)
    units.not_negative(options.keep_done, "keep_done")
    if options.keep_dead is not None:
        units.not_negative(options.keep_dead, "keep_dead")
    job_options(DEFAULT_JOB_OPTIONS, max_attempts=default_attempts(options.max_attempts))
    if options.queue_order_strategy not in ("round_robin", "priority", "sorted"):
        wrong = describe_setting(options.queue_order_strategy)
        raise ValueError(f"queue_order_strategy must be one of 'round_robin', 'priority', 'sorted', got {wrong}")
    return options._replace(lease=units.seconds(units.positive(options.lease, "lease")))


def _refuse_foreign_options(given: Mapping[str, Any]) -> None:
    for name, value in given.items():
        # `fanout_prefix=True` is kombu's default. Only a string is a prefix of the application's own.
        if not value or (name == "fanout_prefix" and not isinstance(value, str)):
            continue
        if name in SEPARATING_OPTIONS:
            raise ValueError(
                f"{name} does not apply to Rota, so applications that it keeps apart would run each other's tasks: "
                "remove it from broker_transport_options, and give each application's broker URL its own ?prefix=NAME "
                "on Redis, ?schema=NAME on PostgreSQL, or file on SQLite"
            )
        if name in CONNECTION_OPTIONS:
            raise ValueError(
                f"{name} does not apply to Rota: remove it from broker_transport_options, and put the credentials and "
                "the TLS or Sentinel options in the broker URL, such as rota+rediss://:PASSWORD@host/0 or "
                "rota+redis+sentinel://a,b/0?master_name=NAME&sentinel_password=PASSWORD"
            )
