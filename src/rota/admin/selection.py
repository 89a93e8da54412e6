"""The jobs that a plan has found."""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from itertools import accumulate, pairwise
from typing import get_args

from rota.model.rows import State
from rota.utils import units

_MAX_DECODED_BYTES = 4_000_000


@dataclass
class Scope:
    """Exactly what a plan covers.

    A time alone cannot say that. A job that was running when the plan was made can be pending by the time that it is
    confirmed, and a transaction can commit a job with an earlier timestamp.

    Attributes:
        jobs: Ascending job IDs, by queue and by the state that they were in.
        descendants: The other jobs that go along with them.
        last_death: When the last of the dead jobs died. One that has been redriven and died again is later.
        doubtful: The jobs that are changed only if the operator accepts a doubt about them.
    """

    jobs: dict[tuple[str, State], list[int]] = field(default_factory=dict)
    descendants: set[int] = field(default_factory=set)
    last_death: int = 0
    doubtful: set[int] = field(default_factory=set)

    def ids(self, queue: str | None = None) -> list[int]:
        """Return the IDs of the jobs in one queue, or in all of them."""
        return sorted(job_id for (name, _), ids in self.jobs.items() if queue in (None, name) for job_id in ids)

    @property
    def queues(self) -> list[str]:
        """The queues that have jobs in the plan."""
        return sorted({name for name, _ in self.jobs})

    def encode(self) -> str:
        """Return a compact text for a form, so that any server process can carry out the plan."""
        jobs = [(queue, state, _gaps(ids)) for (queue, state), ids in self.jobs.items()]
        document = json.dumps(
            [jobs, _gaps(self.descendants), self.last_death, _gaps(self.doubtful)], separators=(",", ":")
        )
        return base64.urlsafe_b64encode(zlib.compress(document.encode())).decode()

    @classmethod
    def decode(cls, text: str) -> Scope:
        """Undo `encode`. The text needs no signature, because a scope can only narrow a selection."""
        try:
            data = zlib.decompressobj().decompress(base64.urlsafe_b64decode(text), _MAX_DECODED_BYTES)
            jobs, descendants, last_death, doubtful = json.loads(data)
            by_state: Mapping[str, State] = {state: state for state in get_args(State)}
            return cls(
                {(str(queue), by_state[state]): _sums(gaps) for queue, state, gaps in jobs},
                set(_sums(descendants)),
                units.integer(last_death, "time", 0, 2**63 - 2),
                set(_sums(doubtful)),
            )
        except ValueError, TypeError, KeyError, RecursionError, zlib.error:
            raise ValueError("the confirmed plan cannot be read: go back and start again") from None


def _gaps(ids: Iterable[int]) -> list[int]:
    return [later - earlier for earlier, later in pairwise([0, *sorted(ids)])]


def _sums(gaps: Iterable[int]) -> list[int]:
    return sorted({units.integer(job_id, "id", 1, 2**63 - 1) for job_id in accumulate(gaps)})
