"""Recognizing a gather's items after their classes have changed. Importing this module imports pydantic.

A gather stores a digest of its items' payloads. A dataclass is stored with all its fields, so a new field changes that
digest even if it has its default. Leaving out every default would not do: digests in the old form are already stored,
workers of older versions check the new ones, and an unchanged value would count as changed whenever its default
changes. Since a digest does not tell which fields are new, a mismatch is followed by a search for them.
"""

from __future__ import annotations

import copy
import itertools
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import pydantic

from rota.model.job_spec import JobSpec
from rota.serialization import defaults
from rota.serialization.metadata import UNSET
from rota.serialization.nested import find_objects, format_path
from rota.tasks.registry import Registry

# Each guess costs a digest of all the items. These limits keep a search that finds nothing to about a second.
_MAX_ITEMS_TO_DIGEST = 50_000
_MIN_GUESSES, _MAX_GUESSES = 32, 4096

_Key = tuple[type, str]
"""A class and the name of one of its fields."""


class _Member(NamedTuple):
    """A field of one object in a payload."""

    owner: Any
    name: str
    path: str
    stored: dict[str, Any]
    """The owner's JSON object."""
    payload: dict[str, Any]

    def remove(self) -> None:
        """Leave the payload as it would be if the class did not have this field."""
        del self.stored[self.name]
        if self.name in (unset := self.payload.get(UNSET, {})).get(self.path, ()):
            unset = unset | {self.path: [name for name in unset[self.path] if name != self.name]}
            self.payload[UNSET] = {path: names for path, names in unset.items() if names}
            if not self.payload[UNSET]:
                del self.payload[UNSET]


def without_restored_defaults(registry: Registry, items: Sequence[JobSpec[Any]]) -> list[Any]:
    """Return the items' payloads as the release that defined a restored default would have written them."""
    if not defaults.has_restored_any():
        return [item.payload for item in items]
    payloads, members = _read(registry, items)
    for member in members:
        if isinstance(member.owner, pydantic.BaseModel) and defaults.is_restored(member.owner, member.name):
            member.remove()
    return payloads


def earlier_forms(registry: Registry, items: Sequence[JobSpec[Any]]) -> Iterator[list[Any]]:
    """Yield the payloads without various fields that have their default. Each list is valid until the next one."""
    payloads, members = _read(registry, items)
    by_field: dict[_Key, list[_Member]] = {}
    for member in members:
        by_field.setdefault((type(member.owner), member.name), []).append(member)
    candidates = [key for key, found in by_field.items() if all(map(_has_default, found))]
    limit = min(max(_MAX_ITEMS_TO_DIGEST // max(len(items), 1), _MIN_GUESSES), _MAX_GUESSES)
    for guess in itertools.islice(_guesses(candidates), limit):
        with _removed([member for key in guess for member in by_field[key]]):
            yield payloads


def _read(registry: Registry, items: Sequence[JobSpec[Any]]) -> tuple[list[Any], list[_Member]]:
    """Return copies of the payloads, and the stored fields of the models and dataclasses in them."""
    payloads, members = [copy.deepcopy(item.payload) for item in items], []
    for item, payload in zip(items, payloads, strict=True):
        if (task := registry.find(item.name)) is None:
            continue
        with suppress(TypeError):  # A hand-written job spec need not fit its task.
            for path, owner, stored in find_objects(task.signature.load_arguments(payload), payload):
                names = [name for name in defaults.fields_of(owner) if name in stored]
                members += [_Member(owner, name, format_path(path), stored, payload) for name in names]
    return payloads, members


@contextmanager
def _removed(members: list[_Member]) -> Iterator[None]:
    originals = {id(data): (data, data.copy()) for member in members for data in (member.stored, member.payload)}
    for member in members:
        member.remove()
    yield
    for data, original in originals.values():
        data.update(original)


def _has_default(member: _Member) -> bool:
    field = defaults.fields_of(member.owner)[member.name]
    if callable(field.default_factory) and field.default_factory not in defaults.EMPTY_FACTORIES:
        # It may make a new value each time, so there is nothing to compare with.
        return member.name not in getattr(member.owner, "__pydantic_fields_set__", ())
    return defaults.is_default(field, getattr(member.owner, member.name))


def _guesses(candidates: list[_Key]) -> Iterator[frozenset[_Key]]:
    """Yield the sets of fields that may be new, the likely ones first."""
    by_class: dict[type, list[_Key]] = {}
    by_name: dict[str, list[_Key]] = {}
    for key in reversed(candidates):
        by_class.setdefault(key[0], []).append(key)
        by_name.setdefault(key[1], []).append(key)
    strategies = [
        # Fields are usually added at the end of a class.
        itertools.product(*([keys[:count] for count in range(len(keys) + 1)] for keys in by_class.values())),
        # A base class gives its new field to every subclass.
        _subsets(list(by_name.values())),
        _subsets([[key] for key in reversed(candidates)]),
    ]
    seen: set[frozenset[_Key]] = {frozenset()}
    in_turns = itertools.chain.from_iterable(itertools.zip_longest(*strategies))
    for groups in itertools.chain([[candidates]], in_turns):
        if (guess := frozenset(itertools.chain.from_iterable(groups or ()))) not in seen:
            seen.add(guess)
            yield guess


def _subsets(groups: list[list[_Key]]) -> Iterable[Sequence[list[_Key]]]:
    return (subset for size in range(1, len(groups) + 1) for subset in itertools.combinations(groups, size))
