"""Write snapshots of a small store for the current version.

`tools/generate.py` runs this. Once the changelog dates a version, its snapshots are kept, because they stand
for users' databases.
"""

from __future__ import annotations

import json
import re
import sqlite3
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Any

import rota
from rota.testing import ManualClock

HERE = Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent))

# These differ in every run, which is no reason to change a snapshot.
_VOLATILE = re.compile(r"(?<=rota.meta VALUES \(true, \d, \d, ).*|:memory_samples.*")


def main() -> None:
    """Write a snapshot for each durable engine, and an export file."""
    from releases import contents
    from support import valkey
    from support.postgres import Server

    folder = HERE / rota.__version__
    changelog = (HERE.parents[1] / "CHANGELOG.md").read_text(encoding="utf-8")
    if folder.exists() and f"## {rota.__version__} (unreleased)" not in changelog:
        return
    folder.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "store.db"
        _fill(f"sqlite:///{file}")
        with closing(sqlite3.connect(file)) as connection:
            _save(folder / "sqlite.sql", connection.iterdump())
    server = Server()
    try:
        name = server.create_database()
        _fill(server.dsn(name))
        _save(folder / "postgresql.sql", _dump(server.binaries / "pg_dump", server.dsn(name)))
    finally:
        server.close()
    with closing(valkey.Server()) as keyspace:
        _fill(keyspace.url())
        _save(folder / "valkey.jsonl", _commands(keyspace.execute))
    _save(folder / "export.jsonl", contents.export(rota.__version__).splitlines())


def _fill(url: str) -> None:
    from releases import contents

    clock = ManualClock(contents.WRITTEN_AT)
    with rota.open(url, clock=clock, migrate=True) as store:
        contents.write(store, clock, rota.__version__)


def _dump(program: Path, url: str) -> Iterable[str]:
    """Dump a database, omitting version-specific settings."""
    command = [program, "--inserts", "--no-owner", "--no-privileges", url]
    text = subprocess.run(command, check=True, capture_output=True, text=True).stdout
    # Migrations replace every function body. Keep only the immutable ones, which indexes may need during the restore.
    text = re.sub(r"(LANGUAGE \w+\b(?! IMMUTABLE)[^$]*    AS )\$\$.*?\$\$;", r"\1'';", text, flags=re.DOTALL)
    text = re.sub(r"\n    SET \w+ TO .*", "", text)
    text = text.replace("\n    LANGUAGE", " LANGUAGE").replace("\n    AS ''", " AS ''")
    # Rows come in their physical order, which depends on when PostgreSQL has pruned dead ones.
    row = re.compile(r"^INSERT INTO (?:[^';]|'[^']*')*;\n", re.MULTILINE)
    text = re.sub(f"(?m)(?:{row.pattern})+", lambda table: "".join(sorted(row.findall(table[0]))), text)
    yield "SET check_function_bodies = false;"
    for line in text.splitlines():
        if not re.match(r"--|\\|SET |SELECT pg_catalog.set_config|$", line):
            yield line
    # Have the next migration reinstall the functions.
    yield "UPDATE rota.meta SET functions_hash = '';"


def _commands(execute: Callable[..., Any]) -> Iterable[str]:
    """List the commands that rebuild every key. Unlike DUMP, they work on any version of Valkey and Redis."""
    for key in sorted(execute("KEYS", "*")):
        match execute("TYPE", key):
            case b"string":
                words = [b"SET", key, execute("GET", key)]
            case b"hash":
                fields = execute("HGETALL", key)
                words = [b"HSET", key, *chain(*sorted(zip(fields[::2], fields[1::2], strict=True)))]
            case b"zset":
                words = [b"ZADD", key, *reversed(execute("ZRANGE", key, 0, -1, "WITHSCORES"))]
            case other:
                raise TypeError(f"{key} has the unexpected type {other}")
        yield json.dumps([word.decode("latin-1") for word in words])


def _save(path: Path, lines: Iterable[str]) -> None:
    text = "\n".join(lines) + "\n"
    if not path.exists() or _VOLATILE.sub("", path.read_text(encoding="utf-8")) != _VOLATILE.sub("", text):
        path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
