"""The warning for a consumer that sets job options on its own handle, where they have no effect.

A job's options are fixed when it is enqueued. So if a producer uses `store.queue("videos")` and a consumer uses
`store.queue("videos", visibility=3600)`, every lease lasts the default five minutes, and long jobs run twice.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Sequence

from rota.model import rules
from rota.model.rows import Claim, ClaimRequest, JobOptions
from rota.utils import units

logger = logging.getLogger("rota")

# What a claimed job has if its producer chose nothing. `keep_dead` is missing because a claim does not report it.
_QUEUE_DEFAULTS = {
    "visibility": rules.DEFAULT_JOB_OPTIONS.visibility,
    "max_attempts": rules.DEFAULT_ATTEMPTS,
    "backoff": rules.DEFAULT_JOB_OPTIONS.backoff,
    "keep_done": rules.DEFAULT_JOB_OPTIONS.keep_done,
}
_TRANSPORT_DEFAULTS = {"max_attempts": None}

_CONSUMER_REMEDIES = {
    "visibility": "choose the lease yourself with claim_one({0}) or claim_batch(…, {0})",
    "backoff": "choose the delay yourself with job.retry(delay=…)",
}


class ConsumerOptions:
    """The job options of one handle that differ from the defaults, to be compared with the jobs that it claims."""

    def __init__(self, name: str, options: JobOptions, *, is_transport: bool = False) -> None:
        self._name = name
        self._options = options
        self._is_transport = is_transport
        self._overridden_defaults = {
            option: default
            for option, default in (_TRANSPORT_DEFAULTS if is_transport else _QUEUE_DEFAULTS).items()
            if getattr(options, option) not in (default, rules.UNSET_ATTEMPTS)
        }

    def warn_if_ignored(self, claims: Sequence[Claim], request: ClaimRequest, warned: set[tuple[str, str]]) -> None:
        """Warn about a job that has a default in place of the handle's value, unless `warned` has that option."""
        for claim in claims if self._overridden_defaults else ():
            ignored = {
                option: self._format(option)
                for option, default in self._overridden_defaults.items()
                if getattr(claim, option) == default
                and (self._name, option) not in warned
                # A lease length that is passed to the claim does apply.
                and (option != "visibility" or request.visibility is None)
            }
            if ignored:
                warned.update((self._name, option) for option in ignored)
                logger.warning(self._message(claim, ignored))

    def _format(self, option: str) -> str:
        value = getattr(self._options, option)
        number = (value or math.inf) if option == "max_attempts" else units.seconds(value)
        return f"{option}={'math.inf' if number == math.inf else format(number, '.10g')}"

    def _message(self, claim: Claim, ignored: dict[str, str]) -> str:
        given = ", ".join(ignored.values())
        if self._is_transport:
            return (
                f"{given} does not apply to event {claim.id}, which was published before transport {self._name!r} had "
                f"that limit. Use store.transport({self._name!r}, {given}) in the producer too, or call "
                "lease.job.fail() once lease.attempts reaches the limit"
            )
        own = "".join(
            f", or {text.format(ignored[name])}" for name, text in _CONSUMER_REMEDIES.items() if name in ignored
        )
        return (
            f"This handle has {given}, but job {claim.id} has the defaults, because a job's options are fixed when it "
            f"is enqueued. Use store.queue({self._name!r}, {given}) or enqueue(…, {given}) in the producer{own}"
        )
