"""A forked child must not handle its copy of jobs that wait in memory. Contract: C6."""

from __future__ import annotations

import subprocess
import sys

import pytest

PROGRAM = """
import os, sys
import rota

kind, history = sys.argv[1:]
transport = rota.InMemoryTransport() if kind == "transport" else rota.open("memory://").transport()
if history != "empty":
    transport.publish("parent", "inherited")
if history in ("leased", "handled"):
    lease = transport.claim()
if history == "handled":
    transport.ack(lease)

if os.fork() == 0:
    transport.publish("child", "own")
    try:
        print(transport.claim().event, flush=True)
    except RuntimeError as error:
        print("refused" if "forked" in str(error) else error, flush=True)
    os._exit(0)
os.wait()
print(*[lease.event for lease in transport.claim_batch(n=5)])
"""


@pytest.mark.parametrize("kind", ["transport", "store"])
@pytest.mark.parametrize(
    ("history", "handled"),
    [("waiting", ["refused", "inherited"]), ("empty", ["own"]), ("leased", ["own"]), ("handled", ["own"])],
)
def test_child_claims_only_its_own_events(kind: str, history: str, handled: list[str]) -> None:
    output = subprocess.check_output([sys.executable, "-c", PROGRAM, kind, history], text=True, timeout=60)

    assert output.split() == handled
