"""Valkey's errors as errors of Rota (E)."""

from __future__ import annotations

from rota.engines.base.errors import ServerFailures
from rota.engines.valkey.address import Address
from rota.errors import EngineBusy, EngineFull, RotaError, SchemaMismatch

# The first word of an error says what it is. These come from the functions of this engine.
LOCKED, OTHER_FORMAT = "LOCKED", "FORMAT"
# Another program's function or script runs for too long, or a slot is just moving.
_PASSING = ("BUSY", "TRYAGAIN", LOCKED)
# The server that accepts writes is another one now, or this one is not ready yet.
_ELSEWHERE = ("READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "MOVED", "NOREPLICAS")
_NO_RIGHT = ("NOPERM", "DENIED")
_NO_PASSWORD = ("NOAUTH", "WRONGPASS")


def code_of(error: BaseException) -> str:
    """Return the first word of the server's error."""
    return str(error).partition(" ")[0]


def is_unknown_function(error: BaseException) -> bool:
    """Return whether the server does not have the functions: it is new, or they were deleted."""
    return code_of(error) == "NOSCRIPT" or "Function not found" in str(error)


def is_passing(error: BaseException) -> bool:
    """Return whether the same command may succeed soon."""
    return code_of(error) in _PASSING


def is_moving(error: BaseException) -> bool:
    """Return whether a slot of a cluster is moving to another server."""
    return code_of(error) == "TRYAGAIN"


def is_elsewhere(error: BaseException) -> bool:
    """Return whether a new connection may lead to a server that accepts the command."""
    return code_of(error) in _ELSEWHERE


class Failures(ServerFailures):
    """Makes the errors for one address."""

    def __init__(self, address: Address) -> None:
        super().__init__(address.shown, (address.password,) if address.password else ())

    def is_lasting(self, error: BaseException) -> bool:
        """Return whether the user lacks a right."""
        return code_of(error) in _NO_RIGHT

    def refuses_password(self, error: BaseException) -> bool:
        """Return whether the server has refused the password, or needs one."""
        return code_of(error) in _NO_PASSWORD

    def refused(self, error: BaseException) -> RotaError:
        """The server answered with an error, so the command changed nothing."""
        code = code_of(error)
        if code == "OOM":
            return EngineFull(
                f"{self.shown}: the memory of the server is full, so nothing was stored; workers can go on and make "
                "room, or raise maxmemory"
            )
        if code == LOCKED:
            what = str(error).removeprefix(f"{LOCKED} ")
            return EngineBusy(f"{self.shown}: {what}, so nothing was changed", pinned=True)
        if code == OTHER_FORMAT:
            return SchemaMismatch(
                f"{self.describe(error)}; use the release of Rota that has written it, or a newer one"
            )
        if code in _PASSING:
            return EngineBusy(f"{self.describe(error)}: nothing was changed")
        return self.unavailable(error)
