"""Reads the payloads of claimed jobs.

Lua copies, hashes and garbage-collects every string that passes through it, which for a large payload costs the server
more than the rest of the job. So a claim leaves large payloads out, and they are read with a plain command.
A job's payload cannot change while it is leased.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from rota.engines.base.statements import Statement, Steps
from rota.engines.valkey.keyspace import Keyspace
from rota.engines.valkey.records import decode_claim, decode_ref, decode_text
from rota.engines.valkey.settle import encode_partition
from rota.errors import RotaError
from rota.model.rows import Claim, Settlement

HMGET = Statement("HMGET")


def attach(
    keyspace: Keyspace,
    prefix: str,
    records: list[bytes],
    payloads: list[Any],
    last_errors: list[Any],
    checkpoints: dict[int, bytes | None],
) -> Steps[list[Claim]]:
    """Decode the jobs that a claim has leased, and read their payloads if it left them out."""
    if not records:
        return []
    if not payloads:
        payloads = yield from _read(keyspace, prefix, records)
    claims = []
    payloads.reverse()
    for record, last_error in zip(records, last_errors, strict=True):
        # Popping frees each payload's bytes, so that the next one's text reuses that memory. A job that has none was
        # deleted after its claim.
        if (payload := payloads.pop()) is not None:
            claims.append(decode_claim(record, payload, last_error))
    if checkpoints:
        return [claim._replace(checkpoints=decode_text(checkpoints.get(claim.id, b"{}"))) for claim in claims]
    return claims


def _read(keyspace: Keyspace, prefix: str, records: list[bytes]) -> Steps[Any]:
    """Return the payloads. If that fails, try to release the jobs, which refunds their attempts."""
    try:
        return (yield HMGET, (f"{prefix}payloads", *map(decode_ref, records)))
    except RotaError:
        releases = [Settlement(decode_claim(record, b"", None), "release") for record in records]
        with suppress(RotaError):
            yield keyspace.call("settle", prefix, partitions=[encode_partition(prefix, releases)], skip_locked=True)
        raise
