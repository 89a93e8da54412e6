"""Queue lookup and stored queue options."""

import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from rota.engines.sqlite import groups, limits, overrides
from rota.engines.sqlite.database import Database
from rota.engines.sqlite.rows import StoredQueue
from rota.model import rates, rules
from rota.model.rows import Override

UNKNOWN_QUEUE = (0, "{}")  # No row has this ID, so reads simply find nothing.


class QueueHandle:
    """A queue's name and the options that the application passed when opening it."""

    def __init__(self, name: str, options: Mapping[str, Any] | None = None) -> None:
        self.name = name
        self._options = dict(options or {})
        self._reconciled_row: tuple[int, str] | None = None

    def open(self, db: Database) -> StoredQueue:
        """Return the queue for writing, creating it and storing this handle's options if necessary."""
        row = _select(db, self.name)
        if row != self._reconciled_row:
            if row == UNKNOWN_QUEUE:
                db.insert("rota_queues", name=self.name, options="{}")
            self._reconcile(db, json.loads(row[1]))
            row = self._reconciled_row = _select(db, self.name)
        return parse_queue(self.name, *row)

    def _reconcile(self, db: Database, stored: dict[str, Any]) -> None:
        options = self._options
        if self._reconciled_row is not None:
            # After the first write, a different value comes from `configure` and wins. A missing one was rolled back.
            options = {name: value for name, value in options.items() if name not in stored}
        if options:
            configure(db, read_queue(db, self.name), rules.merge_options(self.name, _without_defaults(stored), options))


def read_queue(db: Database, name: str) -> StoredQueue:
    """Return a queue for reading. One that does not exist is empty and has default options."""
    return parse_queue(name, *_select(db, name))


@lru_cache(maxsize=1024)
def parse_queue(name: str, queue_id: int, options_json: str) -> StoredQueue:
    """Parse a row of `rota_queues`."""
    stored = json.loads(options_json)
    options = rules.resolve_options(_without_defaults(stored))
    group_rate = None if options.rate_per_group is None else rates.load(options.rate_per_group)
    return StoredQueue(
        queue_id, name, options, rules.limit_keys(str(queue_id), options), group_rate, overrides.MARKER in stored
    )


def configure(db: Database, queue: StoredQueue, changes: dict[str, Any]) -> None:
    """Change a queue's options and apply them to its jobs.

    `None` restores a default. It is stored as such, so that open handles do not bring back their own value.
    """
    stored = json.loads(_select(db, queue.name)[1])
    options = stored | changes
    if options == stored:
        return
    rules.resolve_options(_without_defaults(options))
    error = rules.nonempty_queue_error(queue.name, stored, options)
    if error is not None and db.count("rota_jobs WHERE queue_id = :queue_id", 1, queue_id=queue.id):
        raise error
    updated = _store(db, queue, options)
    limits.apply_options(db, updated)
    if updated.group_rate != queue.group_rate:
        limits.apply_group_rate(db, updated)
    if updated.options.max_running_per_group != queue.options.max_running_per_group:
        groups.apply_limit(db, updated)


def configure_group(db: Database, queue: StoredQueue, group: str, changes: dict[str, Any]) -> None:
    """Change a group's override and apply it to its jobs. `None` restores the queue's limit."""
    (current,) = overrides.load(db, queue, group) or [Override(group)]
    overrides.save(db, queue, current._replace(**changes))
    options = json.loads(_select(db, queue.name)[1]) | {overrides.MARKER: None}
    if not db.count(f"rota_limits WHERE {overrides.IN_QUEUE}", 1, queue_id=queue.id):
        del options[overrides.MARKER]
    updated = _store(db, queue, options)
    limits.apply_override(db, updated, group)
    if (group_id := groups.find_id(db, updated, group)) is not None:
        groups.update_head(db, updated, group_id)


def _store(db: Database, queue: StoredQueue, options: dict[str, Any]) -> StoredQueue:
    options_json = json.dumps(options, sort_keys=True)
    db.execute("UPDATE rota_queues SET options = :options WHERE id = :id", options=options_json, id=queue.id)
    return parse_queue(queue.name, queue.id, options_json)


def _select(db: Database, name: str) -> tuple[int, str]:
    return db.first("SELECT id, options FROM rota_queues WHERE name = :name", name=name) or UNKNOWN_QUEUE


def _without_defaults(options: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in options.items() if value is not None}
