"""Rota as a broker for Celery's own worker, through a kombu transport.

Importing this package registers the `rota+` URL scheme. `Loader` is Celery's own `AppLoader`, so the environment
variable `CELERY_LOADER=rota.contrib.celery:Loader` causes that import and changes nothing else.

The modules, from the outside in:

- `transport` and `channel` implement kombu's interface, with the `options`. `messages` maps messages to jobs.
- `broker` has what the connections of one process share: the store, and the services below.
- `bindings` stores which queues an exchange routes to.
- `consumer` claims the messages that are jobs, `leases` renews and settles them, and `reporter` reports on them.
- `prefetch` makes workers share a burst, and `gate` holds back a prefetched task while the store is behind.
- `outages` decides which calls wait for the store, and `outbox` sends for the worker's loop, which must not wait.
- `revocations` applies `revoke` to delayed tasks, which no worker holds yet.
- `mailboxes` carries the other messages as notifications: remote control, events, replies and broadcasts.
- `worker` tells the others what Celery's worker is doing.
"""

from __future__ import annotations

try:
    from celery.loaders.app import AppLoader as Loader
    from kombu.transport import TRANSPORT_ALIASES
except ImportError as error:
    raise ImportError("rota.contrib.celery needs Celery: pip install 'rota-queue[celery]'") from error

from rota.utils.imports import resumable_imports

# With `broker_transport`, kombu imports this package during the first send.
with resumable_imports():
    from rota.contrib.celery.transport import Transport

__all__ = ["Loader", "Transport"]

# With `broker_transport`, the URL is a plain one, and `inspect conf` fails unless kombu knows its scheme too.
for _scheme in ("rota", "postgresql", "postgres", "sqlite", "valkey", "valkeys", "rediscluster"):
    TRANSPORT_ALIASES.setdefault(_scheme, f"{__name__}:Transport")
