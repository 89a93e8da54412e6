"""An old worker meets the jobs of the release that adds an app's first codec. Contract: P5."""

import json
from typing import Any

import rota
from rota.testing import ManualClock


class Reversed:
    def encode(self, value: Any) -> str:
        return "~" + json.dumps(value)[::-1]

    def decode(self, text: str) -> Any:
        return json.loads(text[:0:-1])


def test_only_a_tasks_own_job_waits_for_a_worker_with_the_codec(url: str, clock: ManualClock) -> None:
    with rota.open(url, clock=clock) as plain, rota.open(url, clock=clock, codec=Reversed()) as encoded:
        old, new, sent = rota.App(plain), rota.App(encoded), []

        def send(order: int) -> None:
            sent.append(order)

        old.task(send, name="send", max_attempts=1)
        own = new.task(send, name="send", max_attempts=1).enqueue(1)
        other = encoded.queue().enqueue({"order": 2}, name="send")

        old.drain(raises=False)
        assert (own.record().state, own.record().attempts) == ("pending", 0)
        assert plain.get_job(other).state == "dead"

        clock.advance(60)
        new.drain()
        assert sent == [1]
