"""The limits of single groups.

An override is a row of `rota_limits` with the key `group:<queue ID>:<group>`. Every schema version has that table, so
a file can be read before it is migrated. The state of a group's rate is in `rota_group_rates`, with or without one.
"""

from rota.engines.sqlite.database import Database
from rota.engines.sqlite.rows import StoredQueue
from rota.model import rates, rules
from rota.model.rates import Rate
from rota.model.rows import Override, QueueOptions

MARKER = "has_overrides"
"""A key of the queue's stored options while it has overrides, which spares the other queues from looking for any.

Its value is null, because `QueueOptions` skips the options that are, and would reject it otherwise.
"""
KEY_PREFIX = "'group:' || :queue_id || ':'"
GROUP_OF_KEY = f"substr(key, length({KEY_PREFIX}) + 1)"
IN_QUEUE = f"key > {KEY_PREFIX} AND key < 'group:' || :queue_id || ';'"
# An expression over a row of `rota_group_rates`.
HAS_QUEUE_RATE = f"NOT EXISTS (SELECT 1 FROM rota_limits WHERE key = {KEY_PREFIX} || group_name AND rate IS NOT NULL)"


def load(db: Database, queue: StoredQueue, group: str | None = None) -> list[Override]:
    """Return the queue's overrides sorted by group, or only that of one group."""
    where = IN_QUEUE if group is None else f"key = {KEY_PREFIX} || :group"
    query = f"SELECT {GROUP_OF_KEY}, max_running, rate FROM rota_limits WHERE {where} ORDER BY key"
    return [Override(*row) for row in db.all(query, queue_id=queue.id, group=group)]


def save(db: Database, queue: StoredQueue, override: Override) -> None:
    """Replace a group's override, or delete it if it is empty."""
    db.execute(f"DELETE FROM rota_limits WHERE key = {KEY_PREFIX} || :group", queue_id=queue.id, group=override.group)
    if override != Override(override.group):
        db.execute(
            f"INSERT INTO rota_limits (key, max_running, rate) VALUES ({KEY_PREFIX} || :group, :max_running, :rate)",
            queue_id=queue.id,
            **override._asdict(),
        )


def group_options(db: Database, queue: StoredQueue, group: str | None) -> QueueOptions:
    """Return the queue's options with a group's override applied. Without overrides, this runs no statement."""
    found = load(db, queue, group) if queue.has_overrides and group is not None else None
    return rules.apply_override(queue.options, found[0]) if found else queue.options


def group_rate(db: Database, queue: StoredQueue, group: str | None) -> Rate | None:
    """Return the rate limit that applies to a group."""
    rate = None if group is None else group_options(db, queue, group).rate_per_group
    return None if rate is None else rates.load(rate)


def recovering_rates(db: Database, queue: StoredQueue) -> list[tuple[str, int, Rate]]:
    """Return the group, the state and the rate of each overridden rate that has less than its whole burst."""
    if not queue.has_overrides:
        return []
    rows = db.all(
        f"""SELECT group_name, state.full_at, rate FROM rota_limits
        CROSS JOIN rota_group_rates AS state ON queue_id = :queue_id AND group_name = {GROUP_OF_KEY}
        WHERE {IN_QUEUE} AND rate IS NOT NULL AND state.full_at > :now""",
        queue_id=queue.id,
    )
    return [(group, full_at, rates.load(rate)) for group, full_at, rate in rows]
