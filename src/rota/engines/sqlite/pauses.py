"""Pausing and resuming. Throughout this module, `group=None` means the whole queue."""

from rota.engines.sqlite import groups
from rota.engines.sqlite.database import Database
from rota.engines.sqlite.rows import StoredQueue
from rota.model import rules
from rota.model.rows import Pause

IN_EFFECT = "(until IS NULL OR until > :now)"
_QUEUE_PAUSE = f"SELECT since, until, reason FROM rota_pauses WHERE group_name = '' AND {IN_EFFECT} AND queue_id ="
_STORE_PAUSE = f"{_QUEUE_PAUSE} (SELECT id FROM rota_queues WHERE name = '{rules.BINDINGS_QUEUE}')"
_BOTH_PAUSES = f"{_QUEUE_PAUSE} :queue_id UNION ALL {_STORE_PAUSE}"


def get_pause(db: Database, queue: StoredQueue, group: str | None = None) -> Pause | None:
    """Return the pause that is in effect, if any."""
    row = db.first(
        f"""SELECT since, until, reason FROM rota_pauses
        WHERE queue_id = :queue_id AND group_name = :group AND {IN_EFFECT}""",
        queue_id=queue.id,
        group=group or "",
    )
    return Pause(*row) if row else None


def store_pause(db: Database) -> Pause | None:
    """Return the pause of the whole store, if it is in effect."""
    row = db.first(_STORE_PAUSE)
    return Pause(*row) if row else None


def blocking_pause(db: Database, queue: StoredQueue) -> Pause | None:
    """Return the queue's pause or the store's, whichever ends last."""
    rows = db.all(_BOTH_PAUSES, queue_id=queue.id)
    return rules.longest_pause(map(Pause._make, rows)) if rows else None


def set_pause(db: Database, queue: StoredQueue, group: str | None, pause: Pause | None) -> None:
    """Replace or remove a pause."""
    key = {"queue_id": queue.id, "group_name": group or ""}
    db.execute("DELETE FROM rota_pauses WHERE queue_id = :queue_id AND group_name = :group_name", **key)
    if pause is not None:
        db.insert("rota_pauses", **key, **pause._asdict())
    if group is not None and (group_id := groups.find_id(db, queue, group)) is not None:
        groups.update_head(db, queue, group_id)


def pause(db: Database, queue: StoredQueue, group: str | None, reason: str | None, until: int | None) -> bool:
    """Start or update a pause. Returns False if one was already in effect."""
    current = get_pause(db, queue, group)
    set_pause(db, queue, group, Pause(current.since if current else db.now, until, reason))
    return current is None


def extend(db: Database, queue: StoredQueue, group: str | None, until: int, reason: str) -> None:
    """Pause until at least `until`."""
    current = get_pause(db, queue, group)
    if current is None or (current.until is not None and current.until < until):
        pause(db, queue, group, reason, until)


def resume(db: Database, queue: StoredQueue, group: str | None) -> bool:
    """End a pause. Returns whether one was in effect."""
    current = get_pause(db, queue, group)
    set_pause(db, queue, group, None)
    return current is not None
