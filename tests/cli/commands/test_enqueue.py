"""`rota enqueue`."""

from __future__ import annotations

import json
import re
import shlex
import time
from collections.abc import Callable
from pathlib import Path

import pytest

import rota
from rota.cli.errors import ExitCode
from support.cli import Cli, Result, Shell, split_like_fish

LARGE_INTEGER = 2**53 + 1


def payloads(store: rota.Store, queue: str = "q") -> list[object]:
    return [job.payload for job in store.queue(queue).jobs(limit=100_000)]


def test_stores_the_payload_exactly_and_prints_the_id(cli: Cli, store: rota.Store) -> None:
    assert cli.ok("enqueue", "q", f'{{"id": {LARGE_INTEGER}, "t": "a\\u0000b"}}').out == "1\n"
    assert cli.ok("enqueue", "q", "--json", "--", "-5").json == [2]

    assert payloads(store) == [{"id": LARGE_INTEGER, "t": "a\0b"}, -5]


def test_payload_can_be_text_or_come_from_stdin(cli: Cli, store: rota.Store) -> None:
    cli.ok("enqueue", "q", "--text", "plain text")
    cli.ok("enqueue", "q", "-", stdin='\ufeff{"from": "stdin"}')
    cli.ok("enqueue", "q", "--text", "-", stdin="two\nlines\n")

    assert payloads(store) == ["plain text", {"from": "stdin"}, "two\nlines\n"]


def test_job_options(cli: Cli, store: rota.Store) -> None:
    before = time.time()
    args = [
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
    retry_options = [
        "--max-attempts",
        "9",
        "--backoff",
        "250ms",
        "--keep-done",
        "1d",
        "--keep-dead",
        "5",
        "--group",
        "ada",
    ]

    cli.ok("enqueue", "q", *args, *retry_options)

    (job,) = store.queue("q").jobs()
    assert (job.payload, job.priority, job.name, job.headers) == (1, 7, "n", {"a": "b=c"})
    assert (job.group, job.unique_key) == ("ada", "k")
    assert (job.max_attempts, job.backoff, job.keep_done, job.keep_dead) == (9, 0.25, 86_400, 5)
    assert job.run_at == pytest.approx(before + 120, abs=60)
    assert job.expires_at == pytest.approx(before + 3600, abs=60)


def test_unique_until(cli: Cli, store: rota.Store) -> None:
    cli.ok("enqueue", "q", "1", "--unique-key", "held")
    cli.ok("enqueue", "q", "2", "--unique-key", "released", "--unique-until", "start")

    first, _ = store.queue("q").claim_batch(n=2)
    assert (store.queue("q").find_key("held"), store.queue("q").find_key("released")) == (first.id, None)


def test_task_that_can_never_run_is_refused(cli: Cli, store: rota.Store) -> None:
    result = cli("enqueue", "q", "{}", "--name", "remind", "--delay", "2h", "--expires", "1h")

    assert "would expire before it can run" in result.err
    assert store.queue("q").jobs() == []


def test_duplicate_prints_the_existing_id_and_warns(cli: Cli, store: rota.Store) -> None:
    first, again = [cli.ok("enqueue", "q", "1", "--unique-key", "daily") for _ in range(2)]

    assert (first.out, first.err) == (again.out, "")
    assert "'daily', so nothing was stored" in again.err


def test_run_at_takes_an_aware_timestamp_or_a_duration(cli: Cli, store: rota.Store) -> None:
    before = time.time()
    cli.ok("enqueue", "q", "1", "--run-at", "2030-01-31T08:00:00+01:00")
    cli.ok("enqueue", "q", "1", "--run-at", "2h")

    first, second = store.queue("q").jobs()
    assert first.run_at == 1_896_073_200
    assert second.run_at == pytest.approx(before + 7_200, abs=60)
    result = cli("enqueue", "q", "1", "--run-at", "2030-01-31T08:00")
    assert result.code == ExitCode.USAGE
    assert re.search(r"has no time zone: write 2030-01-31T08:00:00[+-]\d\d:\d\d", result.err)


@pytest.mark.parametrize("payload", ["nope", "NaN", "[1,", "1e999", '"\\ud800"', "", "[" * 100_000])
def test_invalid_json(cli: Cli, store: rota.Store, payload: str) -> None:
    result = cli("enqueue", "q", payload)

    assert result.code == ExitCode.USAGE
    assert result.err.startswith("Error: ")
    assert "nothing was stored" in result.err
    assert payloads(store) == []


@pytest.mark.parametrize(
    "args",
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
def test_invalid_arguments_store_nothing(cli: Cli, store: rota.Store, args: tuple[str, ...]) -> None:
    assert cli("enqueue", "q", *args, stdin="1\n").code == ExitCode.USAGE
    assert store.queues() == []


@pytest.mark.parametrize("option", [("--unique-for", "1h"), ("--unique-until", "start")])
def test_the_options_of_a_unique_key_need_one(cli: Cli, store: rota.Store, option: tuple[str, str]) -> None:
    result = cli("enqueue", "q", "1", *option)
    assert (result.code, store.queues()) == (ExitCode.USAGE, [])
    assert "add --unique-key" in result.err
    cli.ok("enqueue", "q", "1", *option, "--unique-key", "daily")


def test_unique_key_is_rejected_for_files(cli: Cli, store: rota.Store) -> None:
    result = cli("enqueue", "q", "--jsonl", "-", "--unique-key", "daily", stdin="1\n2\n")
    assert result.code == ExitCode.USAGE
    assert "--unique-key" in result.err
    assert store.queues() == []
    assert cli.ok("enqueue", "q", "--jsonl", "-", stdin="1\n").out == "Enqueued 1 job.\n"


def test_file_order_is_preserved(cli: Cli, store: rota.Store, tmp_path: Path) -> None:
    path = tmp_path / "in.jsonl"
    path.write_bytes(b'\xef\xbb\xbf{"n": 1}\r\n\n   \n{"n": 2}\n"three"\nnull\n[5]')

    assert cli.ok("enqueue", "q", "--jsonl", str(path)).out == "Enqueued 5 jobs.\n"
    assert payloads(store) == [{"n": 1}, {"n": 2}, "three", None, [5]]


def test_lines_can_be_text(cli: Cli, store: rota.Store) -> None:
    cli.ok("enqueue", "q", "--text", "--jsonl", "-", stdin="./a b\r\n./c\n")

    assert payloads(store) == ["./a b", "./c"]


@pytest.mark.parametrize(
    "line",
    [
        b"not json",
        b"NaN",
        b'"\xff"',
        b'{"g": true}',
        b"5",
        b'{"g": ""}',
        pytest.param(json.dumps({"g": "a", "text": "x" * 2**20}).encode(), id="too large"),
    ],
)
def test_invalid_line_is_reported_and_nothing_is_stored(cli: Cli, store: rota.Store, line: bytes) -> None:
    result = cli("enqueue", "q", "--group-by", "g", "--jsonl", "-", stdin=b'{"g": "a"}\n\n' + line + b'\n{"g": "b"}')

    assert result.code == ExitCode.USAGE
    assert result.err.startswith("Error: line 3: ")
    assert "nothing was stored" in result.err
    assert payloads(store) == []


def test_group_by(cli: Cli, store: rota.Store) -> None:
    cli.ok("enqueue", "q", "--group-by", "who", "--jsonl", "-", stdin='{"who": "ada"}\n{"who": 7}\n')
    cli.ok("enqueue", "q", "--group-by", "who", '{"who": "ada"}')

    assert [job.group for job in store.queue("q").jobs()] == ["ada", "7", "ada"]


def test_missing_file(cli: Cli) -> None:
    missing = cli("enqueue", "q", "--jsonl", "/no/such/file")

    assert missing.code == ExitCode.NOT_FOUND
    assert "'/no/such/file'" in missing.err


def test_transport_requires_a_group(cli: Cli, store: rota.Store) -> None:
    store.transport("orders").publish("ada", "created")

    cli.ok("enqueue", "orders", "--group", "ada", '"paid"')

    assert payloads(store, "orders") == ["created", "paid"]
    result = cli("enqueue", "orders", '"paid"')
    assert result.code == ExitCode.USAGE
    assert "group" in result.err


def test_event_gets_the_attempts_of_its_transport(cli: Cli, store: rota.Store) -> None:
    """Contract: T5."""
    store.transport("events").claim()

    assert "every job needs a group;" in cli("enqueue", "events", "1").err
    cli.ok("enqueue", "events", "1", "--group", "a")
    cli.ok("enqueue", "events", "2", "--group", "a", "--max-attempts", "3")

    assert [job.max_attempts for job in store.queue("events").jobs()] == [None, 3]


def test_a_task_is_not_a_queue(shell: Shell, run_here: Callable[..., Result]) -> None:
    (shell.directory / "shop.py").write_text(
        "import rota\napp = rota.App('sqlite:///shop.db')\n"
        "@app.task(queue='math')\ndef add(a): ...\n"
        "@app.task(name='mail', queue='mail')\ndef mail(): ...\n"
    )
    refused = run_here("enqueue", "--group", "add", "add", '{"a": 1}', "--app", "shop")
    assert refused.code == ExitCode.USAGE
    assert not (shell.directory / "shop.db").exists()

    assert run_here(*shlex.split(refused.err.split("`")[1])[1:]).code == ExitCode.OK
    [job] = run_here("jobs", "--json", "--app", "shop").json
    assert (job["queue"], job["group"], job["payload"]) == ("math", "add", {"a": 1})
    assert job["name"].endswith("add")
    for queue in ("mail", "undeclared"):
        assert run_here("enqueue", queue, "{}", "--app", "shop").code == ExitCode.OK

    # The suggestion repeats the arguments, which must not run as code when it is pasted into fish.
    group = r"a\'; reboot; #"
    command = run_here("enqueue", "add", "{}", "--group", group, "--app", "shop").err.split("`")[1]
    assert group in split_like_fish(command)


@pytest.mark.parametrize("queue", ["orders", "ledger"])
@pytest.mark.parametrize("source", [("1",), ("--jsonl", "events.jsonl")])
def test_first_event_gets_the_order_that_the_app_declares(
    shell: Shell, run_here: Callable[..., Result], queue: str, source: tuple[str, ...]
) -> None:
    (shell.directory / "shop.py").write_text(
        "import rota\napp = rota.App('sqlite:///shop.db')\napp.store.transport('orders')\n"
        "app.queue('ledger', ordered=True)\n"
    )
    (shell.directory / "events.jsonl").write_text("1\n")

    assert run_here("enqueue", queue, *source, "--group", "a", "--app", "shop").code == ExitCode.OK

    with rota.open(f"sqlite:///{shell.directory}/shop.db") as store:
        store.queue(queue).enqueue(2, group="a")
        assert [job.payload for job in store.queue(queue).claim_batch("worker", 2)] == [1]


def test_task_modules_that_only_a_worker_can_import(shell: Shell, run_here: Callable[..., Result]) -> None:
    (shell.directory / "shop.py").write_text("import rota\napp = rota.App('sqlite:///shop.db', modules=['videos'])")
    (shell.directory / "videos.py").write_text("print('Loading the model')\nimport a_missing_package")

    result = run_here("enqueue", "videos", "{}", "--app", "shop", "--json")

    assert (result.code, result.json) == (ExitCode.OK, [1])
