"""Support for zope.sqlalchemy, which rolls back a session unless it has seen the ORM write through it."""

import sys
from typing import Any


def mark_changed(session: Any) -> None:
    """Have zope.sqlalchemy commit a session's open transaction, if it manages that session."""
    if (library := sys.modules.get("zope.sqlalchemy")) is None:
        return
    # `mark_changed` would also make an unmanaged session join the global transaction manager, and no public API tells
    # the two kinds apart. A managed one has already joined its own manager, when its transaction began.
    try:
        managed = library.datamanager._SESSION_STATE  # noqa: SLF001
    except AttributeError as error:
        from importlib.metadata import version

        raise RuntimeError(
            f"zope.sqlalchemy {version('zope.sqlalchemy')} has no datamanager._SESSION_STATE, which Rota needs to have "
            "jobs committed: upgrade Rota, or install an earlier zope.sqlalchemy"
        ) from error
    if session in managed:
        library.mark_changed(session)
