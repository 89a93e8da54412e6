"""``rota doctor``: facts about the store, and what is dangerous about it."""

from __future__ import annotations

import argparse
import logging
import platform
import re
import shutil
import textwrap
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from rota import __version__
from rota.cli.exits import OK
from rota.cli.output import duration_text, escape, print_fields, print_json
from rota.cli.session import Session
from rota.errors import EngineUnavailable

if TYPE_CHECKING:
    from rota.engines.protocol import Engine

# From when on something that holds vacuum back is a danger: seconds, or the transactions since then.
LONG, MANY = 3600, 1_000_000

_UNBLOCK = {
    "transaction": "end it with SELECT pg_terminate_backend({name}), and set idle_in_transaction_session_timeout "
    "against forgotten ones",
    "prepared transaction": "end it with ROLLBACK PREPARED '{name}', or commit it",
    "replication slot": "end long queries on the standby that uses it, or remove it with "
    "SELECT pg_drop_replication_slot('{name}')",
    "standby": "end its long queries, or set hot_standby_feedback = off there",
}


def doctor_options(parser: argparse.ArgumentParser) -> None:
    """Add the arguments of ``rota doctor``: none."""


def doctor(arguments: argparse.Namespace, session: Session) -> int:
    """Print the facts, and a warning with its remedy for each danger."""
    facts = {
        "rota": __version__,
        "python": platform.python_version(),
        "url": session.shown_url,
        **_gather(session.engine),
    }
    warnings = list(find_dangers(facts))
    if session.json:
        print_json({**facts, "warnings": warnings})
        return OK
    facts["quick_check"] = "\n".join(facts.get("quick_check", []))
    facts["vacuum_blockers"] = "\n".join(map(_describe, facts.get("vacuum_blockers", [])))
    print_fields([(name.replace("_", " "), value) for name, value in facts.items()])
    print()
    width = shutil.get_terminal_size().columns
    for text in [f"warning: {text}" for text in warnings] or ["No dangers found."]:
        # Commands and paths stay in one piece.
        print("\n".join(textwrap.wrap(escape(text), width, break_long_words=False, break_on_hyphens=False)))
    return OK


def _gather(engine: Engine) -> dict[str, Any]:
    facts = engine.diagnostics()
    # The engine listens only while a call waits, so wait for a moment. A standby refuses to listen.
    if facts["engine"] == "postgresql" and facts["notifications"] != "off" and not facts["standby"]:
        # The log would say the same as the warning.
        logging.getLogger("rota").addHandler(logging.NullHandler())
        with suppress(EngineUnavailable):
            engine.subscribe("doctor").close()
        facts = engine.diagnostics()
    return facts


def find_dangers(facts: dict[str, Any]) -> Iterator[str]:
    """Yield a warning for each fact that is dangerous."""
    match facts["engine"]:
        case "postgresql":
            yield from _find_dangers_of_postgresql(facts)
        case "valkey":
            yield from _find_dangers_of_valkey(facts)
        case _:
            yield from _find_dangers_of_file(facts)


def _find_dangers_of_file(facts: dict[str, Any]) -> Iterator[str]:
    if facts["quick_check"] != ["ok"]:
        yield "the database file is damaged (see quick check): restore it from a backup"
    if facts["wal_reset_bug"]:
        yield (
            f"SQLite {facts['sqlite_version']} can damage the file if several programs write to it. Rota's own "
            "processes avoid that. Let no other program write to it, or use SQLite 3.51.3 or newer"
        )
    if facts["readable_by_others"]:
        yield f"other users may read the database file (mode {facts['file_mode']}): run chmod 600 {facts['path']}"
    if facts["durability"] == "normal":
        yield 'durability is "normal", so a power cut may take the newest commits'


def _find_dangers_of_valkey(facts: dict[str, Any]) -> Iterator[str]:
    if abs(facts["clock_ahead_seconds"]) > 5:
        yield _describe_clocks(facts)
    if facts["append_only_file"] != "always":
        yield (
            f"the append-only file is not always synced ({facts['append_only_file']}), so a power cut, and with "
            "snapshots also a killed server, may take the newest jobs: run CONFIG SET appendonly yes, "
            "CONFIG SET appendfsync always, CONFIG REWRITE"
        )
    if facts["memory_limit_bytes"] and facts["memory_bytes"] > 0.8 * facts["memory_limit_bytes"]:
        yield "the memory of the server is nearly full, and then it accepts no new jobs: raise maxmemory"


def _find_dangers_of_postgresql(facts: dict[str, Any]) -> Iterator[str]:
    if facts["standby"]:
        yield "the server is a standby, which stores nothing: connect to the primary"
    if abs(facts["clock_ahead_seconds"]) > 5:
        yield _describe_clocks(facts)
    if facts["fsync"] == "off" or facts["synchronous_commit"] == "off":
        yield "fsync or synchronous_commit is off, so a power cut may take the newest commits, or more: set both to on"
    if facts["role_sees_all_sessions"]:
        yield from _find_dangers_of_failover(facts)
    else:
        yield (
            f"the role {facts['role']} sees neither the transactions of other roles nor standbys, so they were not "
            f"checked: run GRANT pg_read_all_stats TO {facts['role']}"
        )
    if facts["unused_replication_slots"]:
        yield (
            f"no standby uses the replication slots {facts['unused_replication_slots']}, so the server keeps all WAL "
            "for them until its disk is full: start the standbys, or remove the slots with pg_drop_replication_slot"
        )
    if facts["autovacuum"] == "off" or facts["track_counts"] == "off":
        yield "autovacuum or track_counts is off, so claims become slower and slower: set both to on"
    if facts["tables_without_autovacuum"]:
        yield (
            f"autovacuum is off for {facts['tables_without_autovacuum']}, so claims become slower and slower: run "
            "ALTER TABLE … RESET (autovacuum_enabled)"
        )
    for blocker in facts["vacuum_blockers"]:
        if (blocker["seconds"] or 0) > LONG or blocker["transactions"] > MANY:
            remedy = _UNBLOCK[blocker["kind"]].format_map(blocker)
            yield f"vacuum cannot clean the tables because of {_describe(blocker)}: {remedy}"
    if facts["connections"] > 0.8 * int(facts["max_connections"]):
        yield (
            f"{facts['connections']} of {facts['max_connections']} connections are in use. Put a pooler such as "
            "PgBouncer in front of the server, or open the stores with a smaller pool_size"
        )
    if facts["notification_queue_percent"] > 10:
        yield (
            f"{facts['notification_queue_percent']} % of the server's queue of notifications are in use, and no commit "
            "can notify when it is full: end the session that listens and keeps a transaction open (see "
            "pg_stat_activity)"
        )
    if facts["notifications"] == "refused":
        yield (
            f"{'a pooler' if facts['pooler'] else 'the server'} does not pass on notifications, so workers need up to "
            "half a second to find a new job: name the server's own address with listen_url="
        )


def _find_dangers_of_failover(facts: dict[str, Any]) -> Iterator[str]:
    names, standbys = facts["synchronous_standby_names"], facts["synchronous_standbys"]
    if not names or facts["synchronous_commit"] in ("off", "local"):
        if facts["standbys"]:
            yield (
                "commits do not wait for a standby, so a failover loses the newest ones: set synchronous_standby_names "
                "and synchronous_commit = on"
            )
        return
    found = re.match(r"\s*(?:any\s+|first\s+)?(\d+)\s*\(", names, re.IGNORECASE)
    needed = int(found[1]) if found else 1
    if standbys < needed:
        yield (
            f"commits wait for ever, because they need {needed} synchronous standbys and {standbys} are connected: "
            "start them, or change synchronous_standby_names"
        )
    elif standbys == needed:
        yield (
            "commits wait for ever if a standby fails, because no other one is connected: add one to "
            "synchronous_standby_names"
        )


def _describe_clocks(facts: dict[str, Any]) -> str:
    return (
        f"the clocks of the server and of this machine differ by {facts['clock_ahead_seconds']:.0f} seconds. The "
        "server's clock decides, so a run_at that is computed here means another instant: synchronise both"
    )


def _describe(blocker: dict[str, Any]) -> str:
    age = f"{blocker['transactions']} transactions old"
    if blocker["seconds"] is not None:
        age = f"open for {duration_text(blocker['seconds'])}"
    return f"{blocker['kind']} {blocker['name']} ({age})"
