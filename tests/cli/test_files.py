"""How `rota enqueue` and `rota import` turn bytes into lines."""

from __future__ import annotations

from pathlib import Path

import pytest

import rota
from rota.cli.commands import transfer
from rota.contrib.celery.broker import MAX_MESSAGE_BYTES
from support.cli import Cli
from support.memory import MIB, at_most

LINE_LIMIT = 8 * MIB


@pytest.fixture
def run(tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Cli:
    return Cli(f"sqlite:///{tmp_path / 'jobs.db'}", capsys, monkeypatch)


def payloads(run: Cli) -> list[object]:
    with rota.open(run.url) as store:
        return [job.payload for job in store.queue("q").jobs()]


@pytest.mark.parametrize("data", [b"Ada\rGrace\r", b"Ada\r\nGrace", b"\xef\xbb\xbf\r\nAda\nGrace\n"])
def test_any_line_break_ends_a_line(run: Cli, data: bytes) -> None:
    run.ok("enqueue", "q", "--text", "--jsonl", "-", stdin=data)
    assert payloads(run) == ["Ada", "Grace"]


def test_single_payload_keeps_its_line_breaks(run: Cli) -> None:
    run.ok("enqueue", "q", "--text", "-", stdin=b"\xef\xbb\xbfAda\r\nGrace")
    assert payloads(run) == ["Ada\r\nGrace"]


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-16-be", "cp1252"])
@pytest.mark.parametrize("command", ["enqueue q --text --jsonl -", "enqueue q --text -", "import"])
def test_other_encodings_are_named(run: Cli, command: str, encoding: str) -> None:
    result = run(*command.split(), stdin="Zoë\r\nGrace\r\n".encode(encoding))
    assert (result.code, payloads(run)) == (2, [])
    assert "save it as UTF-8" in result.err


def test_wrong_byte_is_reported_on_its_own_line(run: Cli) -> None:
    assert "line 3: the text is not valid UTF-8" in run("enqueue", "q", "--jsonl", "-", stdin=b'1\n2\n"\xe9"\n').err


@pytest.mark.parametrize("text", ['[\n  {"a": 1}\n]', '[{"a": 1},\n{"a": 2}]', f'["{"x" * 2**21}"]'], ids=len)
@pytest.mark.parametrize("command", ["enqueue q --jsonl -", "import"])
def test_json_array_is_named(run: Cli, command: str, text: str) -> None:
    error = run(*command.split(), stdin=text).err
    assert "JSON array" in error
    assert "--text" not in error


def test_line_may_be_an_array(run: Cli) -> None:
    run.ok("enqueue", "q", "--jsonl", "-", stdin="[1, 2]\n[3]\n")
    assert payloads(run) == [[1, 2], [3]]
    assert "add --text" in run("enqueue", "q", "--jsonl", "-", stdin="[INFO] started").err


def test_empty_export_is_named(run: Cli) -> None:
    assert "the export is empty" in run("import").err


@pytest.mark.parametrize("source", [["--jsonl", "-"], ["-"]])
def test_input_limit(run: Cli, source: list[str]) -> None:
    run.ok("enqueue", "q", *source, stdin="1".ljust(LINE_LIMIT))
    assert "limit of 8,388,608 characters" in run("enqueue", "q", *source, stdin="2".ljust(LINE_LIMIT + 1)).err
    assert payloads(run) == [1]


def test_header_limit(run: Cli) -> None:
    rota.open(run.url).close()
    header, rest = run.ok("export").out.split("\n", 1)
    assert "limit of 65,536 characters" in run("import", stdin=f"{header:65537}\n{rest}").err
    run.ok("import", stdin=f"{header:65536}\n{rest}")


def test_limit_of_an_exports_other_lines(run: Cli, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert transfer.MAX_EXPORT_LINE > 6 * MAX_MESSAGE_BYTES
    run.ok("enqueue", "q", "1")
    export = run.ok("export").out
    longest = max(map(len, export.splitlines()))
    run.url = f"sqlite:///{tmp_path / 'copy.db'}"
    monkeypatch.setattr(transfer, "MAX_EXPORT_LINE", longest - 1)
    assert "longer than the limit" in run("import", stdin=export).err
    monkeypatch.setattr(transfer, "MAX_EXPORT_LINE", longest)
    run.ok("import", stdin=export)


@pytest.mark.long
def test_export_may_have_long_lines(run: Cli, tmp_path: Path) -> None:
    with rota.open(run.url, max_payload_bytes=2 * LINE_LIMIT) as store:
        store.queue("q").enqueue("x" * LINE_LIMIT)
    export = run.ok("export").out
    run.url = f"sqlite:///{tmp_path / 'copy.db'}"
    run.ok("import", stdin=export)
    assert payloads(run) == ["x" * LINE_LIMIT]


@pytest.mark.parametrize("command", ["enqueue q --jsonl", "import"])
def test_oversized_line_is_not_read_whole(run: Cli, tmp_path: Path, command: str) -> None:
    path = tmp_path / "large.json"
    path.write_bytes(b"x" * 6 * LINE_LIMIT)
    with at_most(4 * LINE_LIMIT):
        assert "line 1: the text is longer than the limit" in run(*command.split(), str(path)).err
