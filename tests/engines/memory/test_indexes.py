"""The index containers agree with naive implementations."""

import random

from rota.engines.memory.indexes import PAGE_SIZE, Heap, IdSet


def test_heap_matches_a_sorted_dict() -> None:
    rng, heap, expected = random.Random(0), Heap[int, float](), {}
    for _ in range(2000):
        item = rng.randrange(50)
        if rng.random() < 0.6:
            expected[item] = rng.random()
            heap.push(item, expected[item])
        else:
            expected.pop(item, None)
            heap.discard(item)

        assert heap.smallest(3) == sorted(expected, key=expected.get)[:3]


def test_id_set_scans_across_page_boundaries() -> None:
    values = [1, PAGE_SIZE - 1, PAGE_SIZE, PAGE_SIZE + 1, 5 * PAGE_SIZE]
    ids = IdSet(reversed(values))

    for after in (0, 3 * PAGE_SIZE, *values):
        assert list(ids.scan(after)) == [value for value in values if value > after]
        assert list(ids.scan(after, reverse=True)) == [value for value in reversed(values) if value < after]
