"""``rota enqueue``: one job from the command line, or a job for each line of a file."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator
from typing import Any

from rota.cli import values
from rota.cli.exits import NOT_FOUND, USAGE, CommandError
from rota.cli.output import counted
from rota.cli.parser import add_queue
from rota.cli.session import Session
from rota.client.options import JobSpec
from rota.errors import PayloadError


def enqueue_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota enqueue``."""
    add_queue(parser)
    parser.add_argument("payload", metavar="PAYLOAD", nargs="?", help="JSON; - reads it from stdin")
    parser.add_argument("--jsonl", metavar="FILE", help="store a job for each line of a file; - reads stdin")
    parser.add_argument("--text", action="store_true", help="payloads are text, not JSON")
    parser.add_argument("--group", help="the group of the job")
    parser.add_argument("--group-by", metavar="FIELD", help="the field of the payload that names the group")
    parser.add_argument("--name", help="the name of the job, such as that of a task")
    parser.add_argument(
        "--priority", type=values.number, default=0, metavar="N", help="higher ones run first (default 0)"
    )
    parser.add_argument("--delay", type=values.duration, metavar="TIME", help="run it after this time")
    parser.add_argument("--run-at", type=values.instant, metavar="INSTANT", help="run it at this instant")
    parser.add_argument("--expires", type=values.duration, metavar="TIME", help="do not run it after this time")
    parser.add_argument("--max-attempts", type=values.count, metavar="N", help="how often it is tried (default 3)")
    parser.add_argument("--backoff", type=values.duration, metavar="TIME", help="before the second attempt (default 5)")
    parser.add_argument("--keep-done", type=values.duration, metavar="TIME", help="keep it when it is done (default 0)")
    parser.add_argument(
        "--keep-dead", type=values.duration, metavar="TIME", help="keep it when it is dead (default: for ever)"
    )
    parser.add_argument("--unique-key", help="store nothing while another job has this key")
    parser.add_argument(
        "--unique-for", type=values.duration, metavar="TIME", help="keep the key for this time at least"
    )
    parser.add_argument(
        "--header", type=values.header, action="append", default=[], metavar="NAME=VALUE", help="can be given again"
    )


def enqueue(arguments: argparse.Namespace, session: Session) -> None:
    """Store the jobs, or none of them, and print their ids."""
    if (arguments.payload is None) == (arguments.jsonl is None):
        raise CommandError(USAGE, "give either a payload or --jsonl FILE")
    if arguments.group is not None and arguments.group_by is not None:
        raise CommandError(USAGE, "give either --group or --group-by")
    if arguments.unique_key is not None and arguments.jsonl is not None:
        raise CommandError(
            USAGE, "all lines of the file would have the same --unique-key, so only the first would be stored"
        )
    names = ("name", "priority", "delay", "run_at", "expires", "max_attempts", "backoff", "keep_done", "keep_dead")
    options = {name: getattr(arguments, name) for name in (*names, "unique_key", "unique_for")}
    options["headers"] = dict(arguments.header)
    payloads = _Payloads(arguments)
    items = (JobSpec(payload, group=_group(arguments, payload), **options) for payload in payloads)
    queue = session.open(create=True).queue(arguments.queue)
    try:
        stored = queue.submit(queue.context.new_jobs(items))
    except (ValueError, PayloadError, RecursionError) as error:
        raise CommandError(USAGE, f"{payloads.place}{error}; nothing was stored") from None
    ids = [result.id for result in stored]
    if any(result.is_duplicate for result in stored):
        session.note(f"job {ids[0]} has the key {arguments.unique_key!r} already, so nothing was stored")
    if arguments.jsonl is None or not ids:
        session.answer(ids, str(ids[0]) if ids else "the file is empty, so nothing was stored")
    else:
        which = f"ids {min(ids)} to {max(ids)}" if len(ids) > 1 else f"id {ids[0]}"
        session.answer(ids, f"stored {counted(len(ids), 'job')}, {which}")


class _Payloads:
    """The payloads of one command line, and where the current one stands."""

    def __init__(self, arguments: argparse.Namespace) -> None:
        self._payload: str | None = arguments.payload
        self._file: str = arguments.jsonl
        self._is_text: bool = arguments.text
        self.place = ""

    def __iter__(self) -> Iterator[Any]:
        if self._payload is not None:
            yield self._decode(sys.stdin.buffer.read().decode("utf-8-sig") if self._payload == "-" else self._payload)
            return
        try:
            with sys.stdin.buffer if self._file == "-" else open(self._file, "rb") as file:
                for number, line in enumerate(file, 1):
                    self.place = f"line {number}: "
                    if line.strip():
                        yield self._decode(line.decode("utf-8-sig").rstrip("\r\n"))
        except OSError as error:
            raise CommandError(NOT_FOUND, f"cannot read {self._file!r}: {error.strerror}") from None

    def _decode(self, text: str) -> Any:
        if self._is_text:
            return text
        try:
            return json.loads(text)
        except ValueError as error:
            raise ValueError(f"{text[:60]!r} is not JSON ({error}), and --text was not given") from None


def _group(arguments: argparse.Namespace, payload: Any) -> str | None:
    if arguments.group_by is None:
        group: str | None = arguments.group
        return group
    value = payload.get(arguments.group_by) if isinstance(payload, dict) else None
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise ValueError(f"the payload has no field {arguments.group_by!r} with a text or a whole number")
    return str(value)
