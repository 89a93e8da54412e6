"""Gives the SQL function `enqueue` its own copies of the helpers that it uses.

`enqueue` runs as the schema's owner. PL/pgSQL caches a function's plans for the whole session, so a role that may call
a helper directly can have it planned with views and casts of its own, and then have `enqueue` run those plans. The
shared helpers must stay open, because every client's operations use them. Only the owner may call the copies.
"""

from __future__ import annotations

import re
from typing import NamedTuple

PREFIX = "_private_"
ENTRY_POINT = "enqueue"

_DEFINITION = re.compile(r"(?ms)^CREATE (?:OR REPLACE )?FUNCTION (\w+)\([^;$]*(?:\$\$.*?\$\$)?;")
_CALL = re.compile(r"\b\w+(?=\()")
_COMMENT = re.compile(r"(?m)(?:^| )-- .*")


class Isolated(NamedTuple):
    """The result of `isolate_enqueue`."""

    script: str
    closed: list[str]
    """The names of the functions that PUBLIC may not execute."""


def isolate_enqueue(script: str, migrations: str) -> Isolated:
    """Rewrite the script that creates the functions, so that nothing that `enqueue` reaches is open to other roles.

    Args:
        script: The definitions of the functions.
        migrations: The text of the migrations, which define those functions that an index depends on.
    """
    definitions = {match[1]: match[0] for match in _DEFINITION.finditer(migrations + script)}
    helpers: dict[str, str] = {}

    def redirect(definition: str) -> str:
        return _CALL.sub(copy, _COMMENT.sub("", definition))

    def copy(call: re.Match[str]) -> str:
        name = call[0]
        if name not in definitions or name == ENTRY_POINT:
            return name
        if name not in helpers:
            helpers[name] = ""  # Its own definition names it again.
            text = redirect(definitions[name]).replace(" SECURITY DEFINER", "")
            helpers[name] = text.replace("CREATE FUNCTION", "CREATE OR REPLACE FUNCTION", 1)
        return PREFIX + name

    enqueue = definitions[ENTRY_POINT]
    script = script.replace(enqueue, redirect(enqueue))
    # A trigger fires without the privilege, which would only let a role attach the function to a table of its own.
    triggers = [name for name, definition in definitions.items() if "RETURNS trigger" in definition]
    closed = [ENTRY_POINT, *(PREFIX + name for name in helpers), *triggers]
    return Isolated("\n".join([script, *helpers.values()]), closed)
