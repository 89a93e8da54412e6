"""Lets a rate limit's tokens add up, so that a worker claims a batch of jobs instead of waking for each one."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from rota.model import rates
from rota.utils.units import seconds

# A claim must come before the bucket is full, or tokens are lost. The rest of the bucket allows for a late thread.
BATCH_SHARE = 0.75


class _Bucket(NamedTuple):
    """A token bucket, measured in the seconds that it takes to refill."""

    token: float
    batch: float
    size: float


class Pacer:
    """Estimates the level of a queue's token bucket, to hold the next claim until a batch of tokens is there.

    The store enforces the rate, so a wrong estimate only makes a batch smaller or up to 20 ms later. The estimate
    counts this worker's claims, and so never holds a queue that stays well below its rate. Other workers' claims show
    when a poll finds the bucket empty. Times are monotonic.
    """

    def __init__(self) -> None:
        self.held_until = 0.0
        self._bucket: _Bucket | None = None
        self._empty_at = 0.0
        """When the bucket would have been empty, if no token had been taken since."""

    @property
    def is_active(self) -> bool:
        """Whether the queue has a rate for which claims may be held."""
        return self._bucket is not None

    def set_rates(self, stored: Iterable[str | None]) -> None:
        """Follow the slowest of the queue's rates, unless it is too slow or its burst too small for a batch."""
        bucket = None
        if rate := max(map(rates.load, filter(None, stored)), key=lambda rate: rate.interval, default=None):
            batch = min(BATCH_SHARE * (rate.burst - 1) * rate.interval, rates.DEFAULT_BURST_TIME)
            if batch > rate.interval:
                bucket = _Bucket(seconds(rate.interval), seconds(round(batch)), seconds(rate.burst * rate.interval))
        self._bucket = bucket

    def record_claim(self, count: int, now: float, *, is_short: bool) -> None:
        """Take the tokens of a claim that was sent at `now`. A short one that is most of a batch has left none."""
        if bucket := self._bucket:
            taken = count * bucket.token
            is_empty = is_short and taken > max(bucket.batch / 2, bucket.token)
            self._empty_at = now if is_empty else min(max(self._empty_at, now - bucket.size) + taken, now)
            self.held_until = self._empty_at + bucket.batch

    def record_poll(self, wait: float, now: float) -> None:
        """Take a wait for less than one token to mean that the bucket is empty."""
        if (bucket := self._bucket) and 0 < wait <= bucket.token:
            self._empty_at = now + wait - bucket.token
            self.held_until = self._empty_at + bucket.batch
