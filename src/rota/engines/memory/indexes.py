"""The two containers behind the engine's indexes."""

from __future__ import annotations

import heapq
import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import count
from typing import Any

PAGE_SIZE = 1024
MIN_GARBAGE = 16
_REMOVED = object()
_tiebreakers = count()


class Heap[T, K]:
    """A min-heap of distinct items that supports removal and changing an item's key.

    Uses lazy deletion, as in the "Priority Queue Implementation Notes" of the `heapq` documentation. The root is always
    live, and the heap is compacted when most of it is garbage, so operations take amortized logarithmic time.
    """

    def __init__(self) -> None:
        self._heap: list[list[Any]] = []  # [key, tiebreaker, item]
        self._entries: dict[T, list[Any]] = {}

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[T]:
        return iter(self._entries)

    def __contains__(self, item: object) -> bool:
        return item in self._entries

    def get(self, item: T, default: K) -> K:
        """Return an item's key."""
        entry = self._entries.get(item)
        return default if entry is None else entry[0]

    def first(self) -> tuple[K, T]:
        """Return the smallest key and its item. The heap must not be empty."""
        key, _, item = self._heap[0]
        return key, item

    def find(self, predicate: Callable[[T], bool]) -> tuple[K, T] | None:
        """Return the first key and item that match. The cost grows with the number of items before it."""
        skipped = []
        while self._heap and not predicate(self.first()[1]):
            skipped.append(self.pop())
        found = self.first() if self._heap else None
        for key, item in skipped:
            self.push(item, key)
        return found

    def push(self, item: T, key: K) -> None:
        """Add an item, or change its key."""
        if item in self._entries:
            self.discard(item)
        entry = self._entries[item] = [key, next(_tiebreakers), item]
        heapq.heappush(self._heap, entry)

    def discard(self, item: T) -> None:
        """Remove an item if it is present."""
        if item not in self._entries:
            return
        self._entries.pop(item)[-1] = _REMOVED
        if len(self._heap) > 2 * len(self._entries) + MIN_GARBAGE:
            self._entries = dict(self._entries)  # A dict does not shrink when items are deleted.
            self._heap = list(self._entries.values())
            heapq.heapify(self._heap)
        while self._heap and self._heap[0][-1] is _REMOVED:
            heapq.heappop(self._heap)

    def pop(self) -> tuple[K, T]:
        """Remove and return the smallest key and its item."""
        key, item = self.first()
        self.discard(item)
        return key, item

    def pop_until(self, key: K, limit: float = math.inf) -> list[T]:
        """Remove and return the items with keys up to and including `key`, but at most `limit`."""
        items: list[T] = []
        while self._heap and self._heap[0][0] <= key and len(items) < limit:
            items.append(self.pop()[1])
        return items

    def smallest(self, n: int) -> list[T]:
        """Return the first `n` items in order, leaving them in the heap."""
        popped = [self.pop() for _ in range(min(n, len(self)))]
        for key, item in popped:
            self.push(item, key)
        return [item for _, item in popped]


class IdSet:
    """A set of IDs, split into pages so that a range scan does not have to sort all of them."""

    def __init__(self, values: Iterable[int] = ()) -> None:
        self._pages: defaultdict[int, set[int]] = defaultdict(set)
        self._size = 0
        for value in values:
            self.add(value)

    def __len__(self) -> int:
        return self._size

    def add(self, value: int) -> None:
        """Add an ID that is not yet in the set."""
        self._pages[value // PAGE_SIZE].add(value)
        self._size += 1

    def remove(self, value: int) -> None:
        """Remove an ID that is in the set."""
        page = self._pages[value // PAGE_SIZE]
        page.remove(value)
        self._size -= 1
        if not page:
            del self._pages[value // PAGE_SIZE]

    def scan(self, after: int | None = None, reverse: bool = False) -> Iterator[int]:
        """Yield the IDs that follow `after`, in ascending or descending order."""
        sign = -1 if reverse else 1
        for page in sorted(self._pages, reverse=reverse):
            if after is None or sign * page >= sign * (after // PAGE_SIZE):
                values = sorted(self._pages[page], reverse=reverse)
                yield from (value for value in values if after is None or sign * value > sign * after)
