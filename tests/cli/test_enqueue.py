"""``rota enqueue``."""

from __future__ import annotations

import json
import re
import time
from pathlib import Path

import pytest

import rota
from rota.cli import exits

from .conftest import Cli

# A float cannot hold it.
BIG = 9007199254740993


def payloads(store: rota.Store, queue: str = "q") -> list[object]:
    return [job.payload for job in store.queue(queue).jobs(limit=100_000)]


def test_job_is_stored_as_written_and_its_id_is_printed(cli: Cli, store: rota.Store) -> None:
    assert cli.ok("enqueue", "q", f'{{"id": {BIG}, "t": "a\\u0000b"}}').out == "1\n"
    assert cli.ok("enqueue", "q", "-5", "--json").json == [2]

    assert payloads(store) == [{"id": BIG, "t": "a\0b"}, -5]


def test_payload_can_be_text_or_come_from_stdin(cli: Cli, store: rota.Store) -> None:
    cli.ok("enqueue", "q", "--text", "plain words")
    # Windows begins texts with a byte order mark.
    cli.ok("enqueue", "q", "-", stdin='\ufeff{"from": "stdin"}')
    cli.ok("enqueue", "q", "--text", "-", stdin="two\nlines\n")

    assert payloads(store) == ["plain words", {"from": "stdin"}, "two\nlines\n"]


def test_options_are_those_of_the_library(cli: Cli, store: rota.Store) -> None:
    before = time.time()
    words = [
        "--priority",
        "7",
        "1",
        "--delay",
        "2m",
        "--expires",
        "1h",
        "--name",
        "n",
        "--header",
        "a=b=c",
        "--unique-key",
        "k",
    ]
    stamp = ["--max-attempts", "9", "--backoff", "250ms", "--keep-done", "1d", "--keep-dead", "5", "--group", "ada"]

    cli.ok("enqueue", "q", *words, *stamp)

    (job,) = store.queue("q").jobs()
    assert (job.payload, job.priority, job.name, job.headers) == (1, 7, "n", {"a": "b=c"})
    assert (job.group, job.unique_key) == ("ada", "k")
    assert (job.max_attempts, job.backoff, job.keep_done, job.keep_dead) == (9, 0.25, 86_400, 5)
    assert job.run_at == pytest.approx(before + 120, abs=60)
    assert job.expires_at == pytest.approx(before + 3600, abs=60)


def test_a_key_that_is_taken_stores_nothing_and_says_so(cli: Cli, store: rota.Store) -> None:
    first, again = [cli.ok("enqueue", "q", "1", "--unique-key", "daily") for _ in range(2)]

    assert (first.out, first.err) == (again.out, "")
    assert f"job {first.out.strip()} has the key 'daily' already, so nothing was stored" in again.err


def test_instants_are_dates_with_a_zone_or_times_from_now(cli: Cli, store: rota.Store) -> None:
    before = time.time()
    cli.ok("enqueue", "q", "1", "--run-at", "2030-01-31T08:00:00+01:00")
    cli.ok("enqueue", "q", "1", "--run-at", "2h")

    first, second = store.queue("q").jobs()
    assert first.run_at == 1_896_073_200
    assert second.run_at == pytest.approx(before + 7_200, abs=60)
    refused = cli("enqueue", "q", "1", "--run-at", "2030-01-31T08:00")
    assert refused.code == exits.USAGE
    assert re.search(r"has no time zone: write 2030-01-31T08:00[+-]\d\d:\d\d", refused.err)


@pytest.mark.parametrize("payload", ["nope", "NaN", "[1,", "1e999", '"\\ud800"', "", "[" * 100_000])
def test_wrong_json_is_refused(cli: Cli, store: rota.Store, payload: str) -> None:
    refused = cli("enqueue", "q", payload)

    assert refused.code == exits.USAGE
    assert refused.err.startswith("rota: ")
    assert "nothing was stored" in refused.err
    assert payloads(store) == []


@pytest.mark.parametrize(
    "words",
    [
        (),
        ("1", "--jsonl", "-"),
        ("1", "--priority", "4294967296"),
        ("1", "--max-attempts", "0"),
        ("1", "--delay", "soon"),
        ("1", "--header", "novalue"),
        ("1", "--group", ""),
        ("1", "--group-by", "customer"),
    ],
)
def test_wrong_arguments_store_nothing(cli: Cli, store: rota.Store, words: tuple[str, ...]) -> None:
    assert cli("enqueue", "q", *words, stdin="1\n").code == exits.USAGE
    assert store.queues() == []


# -- Files -------------------------------------------------------------------------------------------------------------


def test_one_key_for_all_lines_of_a_file_is_refused(cli: Cli, store: rota.Store) -> None:
    refused = cli("enqueue", "q", "--jsonl", "-", "--unique-key", "daily", stdin="1\n2\n")
    assert refused.code == exits.USAGE
    assert "only the first would be stored" in refused.err
    assert store.queues() == []
    assert cli.ok("enqueue", "q", "--jsonl", "-", stdin="1\n").out == "stored 1 job, id 1\n"


def test_file_is_stored_in_its_order(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    path = tmp_path / "in.jsonl"
    path.write_bytes(b'\xef\xbb\xbf{"n": 1}\r\n\n   \n{"n": 2}\n"three"\nnull\n[5]')

    assert cli.ok("enqueue", "q", "--jsonl", str(path)).out == "stored 5 jobs, ids 1 to 5\n"
    assert payloads(store) == [{"n": 1}, {"n": 2}, "three", None, [5]]


def test_lines_can_be_text(cli: Cli, store: rota.Store) -> None:
    cli.ok("enqueue", "q", "--text", "--jsonl", "-", stdin="./a b\r\n./c\n")

    assert payloads(store) == ["./a b", "./c"]


@pytest.mark.parametrize(
    "line", [b"not json", b"NaN", b'"\xff"', b'{"g": true}', b"5", b'{"g": ""}', json.dumps("x" * (1 << 20)).encode()]
)
def test_wrong_line_is_named_and_nothing_is_stored(cli: Cli, store: rota.Store, line: bytes) -> None:
    refused = cli("enqueue", "q", "--group-by", "g", "--jsonl", "-", stdin=b'{"g": "a"}\n\n' + line + b'\n{"g": "b"}')

    assert refused.code == exits.USAGE
    assert refused.err.startswith("rota: line 3: ")
    assert "nothing was stored" in refused.err
    assert payloads(store) == []


def test_field_of_the_payload_names_the_group(cli: Cli, store: rota.Store) -> None:
    cli.ok("enqueue", "q", "--group-by", "who", "--jsonl", "-", stdin='{"who": "ada"}\n{"who": 7}\n')
    cli.ok("enqueue", "q", "--group-by", "who", '{"who": "ada"}')

    assert [job.group for job in store.queue("q").jobs()] == ["ada", "7", "ada"]


def test_missing_file_is_named(cli: Cli) -> None:
    missing = cli("enqueue", "q", "--jsonl", "/no/such/file")

    assert missing.code == exits.NOT_FOUND
    assert "'/no/such/file'" in missing.err


def test_transport_takes_jobs_with_a_group(cli: Cli, store: rota.Store) -> None:
    store.transport("orders").publish("ada", "created")

    cli.ok("enqueue", "orders", "--group", "ada", '"paid"')

    assert payloads(store, "orders") == ["created", "paid"]
    refused = cli("enqueue", "orders", '"paid"')
    assert refused.code == exits.USAGE
    assert "group" in refused.err
