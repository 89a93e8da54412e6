"""Writes a store as lines of JSON, and reads them into another one (section M)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import Any, get_type_hints

from rota.client import transfer
from rota.client.transfer import Report, State
from rota.core.conversion import converter
from rota.core.conversion.values import Converter, Misfit
from rota.core.models import JobRow
from rota.engines.protocol import Engine
from rota.engines.protocol.moving import MOVED, DumpedJob

_FORMAT = 1
# One transaction stores at most so many records, or about so many characters.
_MOST, _SIZE = 1_000, 4_000_000


def export(source: Engine, write: Callable[[str], object], report: Report) -> State:
    """Write everything in a store as lines. Meanwhile it hands out no jobs. Contract: M."""
    transfer.check_complete(source)
    try:
        state = State(transfer.stop(source), 0, 0)
        state.last = transfer.await_quiet(source, state, report)
        _write(write, {"rota": _FORMAT, "id": state.id, "last": state.last, "queues": source.queues()})
        _export_kinds(source, [*MOVED], state, write, report)
        # A batch may have ended since. Then its callback is a new job.
        state.above, state.last = state.last, transfer.await_quiet(source, state, report)
        _export_kinds(source, ["job", "key", "batch"], state, write, report)
        _write(write, {"end": {"counts": state.counts, "checksum": state.checksum}})
    finally:
        if not transfer.read_note(source, "to").get("stays"):
            transfer.go_on(source)
    return state


def _export_kinds(
    source: Engine, kinds: Sequence[str], state: State, write: Callable[[str], object], report: Report
) -> None:
    for kind in kinds:
        state.kind = kind
        for records in transfer.pages(source, state):
            state.add(kind, records)
            for record in records:
                _write(write, {kind: _fields(record)})
            report(state, ())


def _write(write: Callable[[str], object], document: dict[str, Any]) -> None:
    write(json.dumps(document, ensure_ascii=False, separators=(",", ":")) + "\n")


def _fields(record: Any) -> dict[str, Any]:
    fields = record._asdict()
    if isinstance(record, DumpedJob):
        fields |= fields.pop("row")._asdict()
    return {name: value for name, value in fields.items() if value is not None}


def load(target: Engine, lines: Iterable[str], report: Report) -> State:
    """Store what ``export`` has written. Raises ``ValueError`` for anything else. Contract: M."""
    parsed = parse(lines)
    _, head, _ = next(parsed)
    state = transfer.begin(target, head["id"], head["last"])
    transfer.hold(target, () if state.is_open else head["queues"])
    kind, size, done = "", 0, state.after or 0
    records: list[Any] = []
    for number, (found, fields, length) in enumerate(islice(parsed, done, None), done):
        if records and (found != kind or len(records) == _MOST or size > _SIZE):
            # How many lines after the first one have been stored.
            state.after = number
            transfer.write(target, kind, records, state)
            report(state, ())
            records, size = [], 0
        if found != "end":
            kind, size = found, size + length
            records.append(_record(found, fields))
        elif (_without_zeros(fields["counts"]), fields["checksum"]) == (state.counts, state.checksum):
            transfer.finish(target, state)
            return state
    raise ValueError(
        "the file was changed, so the store hands out nothing: export again, and import the file into an empty store"
    )


def _without_zeros(counts: dict[str, int]) -> dict[str, int]:
    return {kind: count for kind, count in counts.items() if count}


def _record(kind: str, fields: dict[str, Any]) -> Any:
    if kind == "job":
        fields["row"] = JobRow._make(map(fields.get, JobRow._fields))
    return MOVED[kind]._make(map(fields.get, MOVED[kind]._fields))


# -- Lines -------------------------------------------------------------------------------------------------------------


def parse(lines: Iterable[str]) -> Iterator[tuple[str, dict[str, Any], int]]:
    """Yield the kind, the fields and the length of each line, up to the end of the export.

    Raises ``ValueError`` that names the first line and field which cannot be imported.
    """
    fields_of = _fields_of_lines()
    for number, line in enumerate(lines, 1):
        try:
            document = json.loads(line)
        except ValueError:
            document = None
        if number == 1:
            if not isinstance(document, dict) or document.get("rota") != _FORMAT:
                raise ValueError(f"line 1 is not the beginning of an export of this version: {line[:60]!r}")
            document = {"": document}
        if not isinstance(document, dict) or len(document) != 1 or not document.keys() <= fields_of.keys():
            raise ValueError(f"line {number} is not complete or does not belong to an export: {line[:60]!r}")
        ((kind, fields),) = document.items()
        _check(number, fields, fields_of[kind])
        yield kind, fields, len(line)
        if kind == "end":
            return
    raise ValueError("the file is not complete: export again")


def _fields_of_lines() -> dict[str, dict[str, Converter]]:
    """Return the fields of each kind of line. The first line has no kind."""
    annotations = {kind: get_type_hints(record) for kind, record in MOVED.items()}
    job = annotations["job"]
    del job["row"]
    job |= get_type_hints(JobRow) | {"payload": str}
    annotations[""] = {"id": str, "last": int, "queues": list[str]}
    annotations["end"] = {"counts": dict[str, int], "checksum": int}
    return {
        kind: {name: converter(annotation, name) for name, annotation in fields.items()}
        for kind, fields in annotations.items()
    }


def _check(number: int, fields: Any, converters: dict[str, Converter]) -> None:
    if not isinstance(fields, dict):
        raise ValueError(f"line {number} has no fields: {fields!r:.60}")
    for name, expected in converters.items():
        try:
            if name in fields:
                expected.load(fields[name])
            elif type(None) not in expected.kinds:
                raise Misfit("missing")
        except Misfit as misfit:
            raise ValueError(f"line {number}, field {name!r}{misfit.path}: {misfit.text}") from None
