"""Rota as a broker for Celery's own worker, through a kombu transport.

Importing this package registers the `rota+` URL scheme. The modules, from the outside in:

- `transport` and `channel` implement kombu's interface.
- `broker` has what the connections of one process share: the store, and the services below.
- `bindings` stores which queues an exchange routes to.
- `consumer` claims the messages that are jobs, `leases` renews and settles them, and `reporter` reports on them.
- `revocations` applies `revoke` to delayed tasks, which no worker holds yet.
- `mailboxes` carries the other messages as notifications: remote control, events, replies and broadcasts.
- `worker` tells the others what Celery's worker is doing.
"""

from __future__ import annotations

try:
    from kombu.transport import TRANSPORT_ALIASES
except ImportError as error:
    raise ImportError("rota.contrib.celery needs Celery: pip install 'rota[celery]'") from error

from rota.contrib.celery.transport import Transport

__all__ = ["Transport"]

# With `broker_transport`, the URL is a plain one, and `inspect conf` fails unless kombu knows its scheme too.
for _scheme in ("rota", "postgresql", "postgres", "sqlite", "valkey", "valkeys", "rediscluster"):
    TRANSPORT_ALIASES.setdefault(_scheme, f"{__name__}:Transport")
