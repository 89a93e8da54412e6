"""The functions that the server runs (``functions/*.lua``), as a library or as scripts.

The name of the library has a hash of its text. So the releases that run during a deployment have their own functions,
and each finds those that it was tested with. A release that stores its functions deletes those that nobody has called
for a week. A process that still needs them stores them again.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from hashlib import blake2b, sha1
from importlib.resources import files
from typing import Any

from redis import ResponseError

# These make the data grow. With the memory full, the server refuses them, and everything that makes room goes on.
GROWING = frozenset(
    {"enqueue", "enqueue_plain", "enqueue_batch", "enqueue_spread", "replace_schedule", "commit", "write_records"}
)

UNUSED = 7 * 86_400  # Seconds.

_ALSO_WHEN_FULL = "'allow-oom'"
# Lua allows 200 local names. Those of these files end with them.
_OWN_NAMES = (
    "08_claim.lua",
    "12_dead.lua",
    "13_inspect.lua",
    "15_watching.lua",
    "16_transactions.lua",
    "17_moving.lua",
    "18_partitions.lua",
)


@cache
def source() -> str:
    """Return the text of all functions, in the order of their files."""
    texts = []
    for file in sorted((files(__package__) / "functions").iterdir(), key=lambda file: file.name):
        text = file.read_text("utf-8")
        texts.append(f"do\n{text}end\n" if file.name in _OWN_NAMES else text)
    return "".join(texts)


@cache
def library() -> str:
    """Return the name of the library."""
    return f"rota_{blake2b(source().encode(), digest_size=5).hexdigest()}"


def _register() -> str:
    """Return the end of the library, which gives each function its name. Lua has no loops over tables there."""
    # fmt: off
    return "".join(
        f"redis.register_function{{function_name = '{library()}_{name}', callback = functions.{name}, "
        f"flags = {{{'' if name in GROWING else _ALSO_WHEN_FULL}}}}}\n"
        for name in re.findall(r"^function functions\.(\w+)", source(), re.MULTILINE)
    )
    # fmt: on


class Functions:
    """Calls the functions on connections of one server."""

    def __init__(self, *, as_scripts: bool, is_cluster: bool) -> None:
        """``as_scripts``: the server allows no functions. A script costs it several times as much."""
        self._as_scripts = as_scripts
        self._is_cluster = is_cluster

    def command(self, name: str, values: Sequence[Any]) -> list[Any]:
        """Return the command that calls a function. The first values are the prefix of a queue's keys, and the time."""
        key, now, *others = values
        if now is not None:
            key = f"{key}@{now}"
        keys = [1, key]
        if self._is_cluster:
            # The second key never exists. So while a slot moves key by key, the servers refuse each call (TRYAGAIN).
            # Otherwise they would run it with the keys that are there, and break the queue.
            keys = [2, key, f"{key}nothing"]
        others = [b"" if value is None else value for value in others]
        if self._as_scripts:
            return ["EVALSHA", _script(name in GROWING)[1], *keys, name, *others]
        return ["FCALL", f"{library()}_{name}", *keys, *others]

    def load(self, send: Callable[..., Any]) -> None:
        """Load the functions into a server. Other processes may be doing the same."""
        if self._as_scripts:
            for grows in (True, False):
                send("SCRIPT", "LOAD", _script(grows)[0])
            return
        try:
            send("FUNCTION", "LOAD", f"#!lua name={library()}\n{source()}{_register()}")
        except ResponseError as error:
            if "already exists" not in str(error):
                raise
        with suppress(ResponseError):  # The ACL may deny this cleanup.
            self._delete_unused(send)

    def _delete_unused(self, send: Callable[..., Any]) -> None:
        for _, name, *_ in send("FUNCTION", "LIST", "LIBRARYNAME", "rota_*"):
            with suppress(ResponseError):  # Another process has deleted it, or it is not Rota's.
                if name.decode() != library() and send("FCALL", name + b"_idle", 0) > UNUSED:
                    send("FUNCTION", "DELETE", name)


@cache
def _script(grows: bool) -> tuple[str, str]:
    """Return a script with all functions, and its name. One of the two runs also while the memory is full."""
    flags = "" if grows else " flags=allow-oom"
    text = f"#!lua{flags}\n{source()}\nreturn functions[table.remove(ARGV, 1)](KEYS, ARGV)\n"
    return text, sha1(text.encode()).hexdigest()
