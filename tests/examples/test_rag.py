"""The RAG example, with a worker that is killed in the middle of an answer."""

from __future__ import annotations

import itertools
import json
import re
from collections.abc import Callable, Iterator
from datetime import datetime
from urllib.request import ProxyHandler, Request, build_opener

import psycopg
import pytest

import rota
from support.ports import reserve_port
from support.wait import WAIT_TIMEOUT

from .programs import Example, http, until

TOKENS_PER_SECOND, BURST = 50, 100


def read_events(url: str, last_id: str = "0") -> Iterator[dict[str, str]]:
    with build_opener(ProxyHandler({})).open(
        Request(url, headers={"Last-Event-ID": last_id}), None, WAIT_TIMEOUT
    ) as body:
        event: dict[str, str] = {}
        for line in body:
            if name_and_value := line.decode().rstrip("\n"):
                event.update([name_and_value.split(": ", 1)])
            else:
                yield event
                event = {}


def display(events: list[dict[str, str]]) -> str:
    """Return what the page shows after these events."""
    entries = [json.loads(event["data"]) for event in events if "id" in event]
    return "".join(entry["token"] for entry in entries if entry["run"] == entries[-1]["run"])


@pytest.mark.long
def test_answer_survives_a_killed_worker(example: Callable[[str], Example], empty_postgres_url: str) -> None:
    rag, port = example("rag"), reserve_port()
    rag.environment["ROTA_URL"], site = empty_postgres_url, f"http://127.0.0.1:{port}"
    rag.run("rota migrate")
    rag.run("python rag.py")
    rag.start("uvicorn web:app --port 8000", instead=str(port))
    first = rag.start("rota worker rag")
    with psycopg.connect(empty_postgres_url, autocommit=True) as db:
        until(lambda: db.execute("SELECT count(embedding) FROM documents").fetchall() == [(202,)])
        ((expected,),) = db.execute("SELECT body FROM documents WHERE id = 1").fetchall()
    assert "EventSource" in until(lambda: http(site)).text

    def ask(question: str) -> str:
        return site + str(json.loads(http(f"{site}/answers", body=question.encode()).text)["events"])

    url = ask("What happens to a lease if the worker crashes?")
    events = list(itertools.islice(read_events(url), 3))
    first.process.kill()
    second = rag.start("rota worker rag")
    others = [ask("What is a dead letter?") for _ in range(4)]
    events += read_events(url, events[-1]["id"])

    assert events[-1] == {"event": "end", "data": "done"}
    assert json.loads(events[-2]["data"])["run"] == 2
    assert display(events) == f"{expected} "
    assert all(display(list(read_events(other))).startswith("A dead letter is") for other in others)
    assert first.output.count("rag: embedded") < 202 / 10

    log = re.findall(r"^(\S+ \S+) INFO rag: (admitted|refunded) (\d+)", first.output + second.output, re.MULTILINE)
    assert len(log) >= 11
    # From the restart on, each admission needs the earlier ones to be paid off. A busy machine can only delay it.
    started_at, used = datetime.fromisoformat(re.findall(r"(\S+ \S+) INFO", second.output)[0]), 0
    for at, verb, tokens in log[1:]:
        if verb == "admitted":
            assert used <= (datetime.fromisoformat(at) - started_at).total_seconds() * TOKENS_PER_SECOND + BURST
        used += int(tokens) if verb == "admitted" else -int(tokens)


@pytest.mark.long
def test_huge_or_malformed_input_does_not_hold_up_answers(
    example: Callable[[str], Example], empty_postgres_url: str
) -> None:
    rag, port = example("rag"), reserve_port()
    rag.environment["ROTA_URL"], site = empty_postgres_url, f"http://127.0.0.1:{port}"
    rag.run("rota migrate")
    rag.run("python rag.py")
    rag.start("uvicorn web:app --port 8000", instead=str(port))
    until(lambda: http(site))

    assert http(f"{site}/answers", body=b"why " * 250_000).status == 413
    with rota.open(empty_postgres_url) as store:
        assert store.queue("answers").jobs() == []
        store.queue("embeddings").purge("pending")

    with psycopg.connect(empty_postgres_url, autocommit=True) as db:
        db.execute("INSERT INTO documents (body) VALUES (repeat('because ', 100000))")
        worker = rag.start("rota worker rag")
        until(lambda: db.execute("SELECT count(embedding) FROM documents").fetchall() == [(1,)])
    url = site + json.loads(http(f"{site}/answers", body=b"why \xff\x00").text)["events"]

    (admitted,) = until(lambda: re.findall(r"admitted (\d+) tokens", worker.output))
    assert int(admitted) < 1_000
    assert json.loads(next(read_events(url))["data"])["token"] == "because "
    for last_id in ("first", "-1", "9" * 30):
        assert http(url, headers={"Last-Event-ID": last_id}).status == 400
