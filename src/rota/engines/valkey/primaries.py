"""Connects to the server that accepts writes at this moment (valkey+sentinel://), or to one of a cluster."""

from __future__ import annotations

import time

import hiredis

from rota.core.clock import monotonic
from rota.engines.valkey.address import Address, Sentinels
from rota.engines.valkey.sessions import Session

# During a failover there is no primary for some seconds. The sentinels are asked again after this pause, in seconds.
_PAUSE = 0.1


def connect(address: Address, timeout: float) -> Session:
    """Connect and log in. This blocks for a few times ``timeout`` at most. Raises ``OSError`` or a ``ReplyError``."""
    if address.cluster:
        return _connect_to_any(address, timeout)
    if address.sentinels is None:
        return Session(address, timeout)
    give_up_at = monotonic() + timeout
    while True:
        try:
            return _connect_to_primary(address, address.sentinels, timeout)
        except (OSError, hiredis.ReplyError):
            if monotonic() > give_up_at:
                raise
        time.sleep(_PAUSE)


def _connect_to_any(address: Address, timeout: float) -> Session:
    """Return a connection for messages, which all servers of a cluster have."""
    *others, last = [address._replace(host=host, port=port, cluster=()) for host, port in address.cluster]
    for place in others:
        try:
            return Session(place, timeout)
        except (OSError, hiredis.ReplyError):
            continue
    return Session(last, timeout)


def _connect_to_primary(address: Address, sentinels: Sentinels, timeout: float) -> Session:
    host, port = _ask(address, sentinels, timeout)
    session = Session(address._replace(host=host, port=port), timeout)
    # A sentinel can name a server that is a replica by now.
    if session.ask(("ROLE",), timeout)[0] == b"master":
        return session
    session.close()
    raise OSError(f"the sentinels say that {host}:{port} is the primary, but it is a replica")


def _ask(address: Address, sentinels: Sentinels, timeout: float) -> tuple[str, int]:
    """Return what the first sentinel says that knows the primary."""
    reason = "no sentinel answers"
    for host, port in sentinels.servers:
        place = address._replace(
            host=host, port=port, database=0, user=sentinels.user, password=sentinels.password, sentinels=None
        )
        try:
            session = Session(place, timeout)
        except (OSError, hiredis.ReplyError) as error:
            reason = f"sentinel {host}:{port} does not answer: {error}"
            continue
        try:
            found = session.ask(("SENTINEL", "GET-MASTER-ADDR-BY-NAME", sentinels.service), timeout)
        finally:
            session.close()
        if found:
            return found[0].decode(), int(found[1])
        reason = f"sentinel {host}:{port} does not know {sentinels.service!r}"
    raise OSError(reason)
