"""The extension point through which a store's handles follow a web framework's transaction, without `tx=`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple, Protocol


class Policy(NamedTuple):
    """How a kind of call follows an open transaction."""

    needs_earlier_write: bool = False
    """The call is immediate unless the transaction has written to the store, in which case it must not overtake."""
    can_join: bool = True
    """Whether the call can take `tx=`. Otherwise it waits for the commit, even in the transaction's database."""
    if_lease_lost: object = None
    """What the call returns instead of raising `LeaseLost`. The transaction is then marked for rollback."""


WRITE = Policy()
ACK = Policy(needs_earlier_write=True, if_lease_lost=False)
ACK_BATCH = Policy(needs_earlier_write=True, if_lease_lost=0)
NOTIFY = Policy(can_join=False)
BULK_DELETE = Policy(needs_earlier_write=True, can_join=False)


class Ambient(Protocol):
    """The transaction that the calling code has open, as one store sees it."""

    def applies(self, policy: Policy) -> bool:
        """Return whether a call has a transaction to follow."""
        ...

    async def aapplies(self, policy: Policy) -> bool:
        """Async version of `applies`."""
        ...

    def submit[T](self, policy: Policy, write: Callable[[Any], T]) -> T:
        """Call `write(tx)` in that transaction, or `write(None)` after its commit. Return the value or a proxy."""
        ...

    async def asubmit[T](self, policy: Policy, write: Callable[[Any], T]) -> T:
        """Call `submit` in the thread that owns the framework's connection."""
        ...
