"""Preserves the fields of an entity's state that a newer version of the program has added.

Such a field belongs to the object that was decoded without it, and follows that object wherever a
turn moves it. A new object inherits only from an object that is gone, and of which it appears to be
a copy: it is equal, or it takes the same place and has the same required fields.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, NamedTuple

from msgspec import msgpack

from tellwire._formats import MODULES
from tellwire._parts import parts_of, required_keys, without_root

_Path = tuple[object, ...]


class _Record(NamedTuple):
    value: object
    path: _Path
    fields: dict[Any, Any]


class _Owner(NamedTuple):
    value: object
    """The reference keeps the object's `id` from being reused."""
    path: _Path
    known: dict[Any, Any]
    unknown: dict[Any, Any]


class UnknownFields:
    """The fields of a stored state that this program's classes lack."""

    def __init__(self, state: object, stored: tuple[str, bytes], known: tuple[str, bytes]) -> None:
        """Compare a stored state with `known`, which is the decoded `state` encoded again."""
        self._stored, self._tree = stored, _decode(stored)
        self._owners: dict[int, _Owner] = {}
        self._collect(state, self._tree, _decode(known))

    def names(self) -> list[str]:
        """Return the names of the fields, at any depth."""
        return [name for owner in self._owners.values() for name in owner.unknown]

    def restore(self, state: object, encoded: tuple[str, bytes]) -> tuple[str, bytes]:
        """Add the fields to an encoding of the state. An unchanged state keeps its bytes."""
        tree, has_unknown = _decode(encoded), bool(self.names())
        if has_unknown:
            for fields, owner in self._match(list(_records(state, tree))):
                fields.update({**owner.unknown, **fields})
        if encoded[0] == self._stored[0] and tree == self._tree:
            return self._stored
        return (encoded[0], _codec(encoded).encode(tree)) if has_unknown else encoded

    def _collect(self, value: object, stored: Any, known: Any, path: _Path = ()) -> None:
        value = without_root(value)
        if isinstance(stored, dict) and isinstance(known, dict):
            unknown = {key: part for key, part in stored.items() if key not in known}
            self._owners[id(value)] = _Owner(value, path, known, unknown)
        elif isinstance(stored, list) and isinstance(known, list) and len(stored) == len(known):
            is_set = isinstance(value, (set, frozenset))
            stored = dict(enumerate(_in_order_of(known, stored) if is_set else stored))
        else:
            return
        for place, part in parts_of(value, known):
            self._collect(part, stored.get(place), known[place], (*path, place))

    def _match(self, records: list[_Record]) -> list[tuple[Any, _Owner]]:
        """Pair the encoded records with their originals."""
        present = {id(record.value) for record in records}
        gone: dict[bytes, list[_Owner]] = {}
        for identity, owner in reversed(self._owners.items()):
            if identity not in present:
                gone.setdefault(msgpack.encode(owner.known), []).append(owner)
        pairs, unmatched = [], {}
        for record in records:
            if id(record.value) in self._owners:
                pairs.append((record.fields, self._owners[id(record.value)]))
            elif originals := gone.get(msgpack.encode(record.fields)):
                pairs.append((record.fields, originals.pop()))
            else:
                unmatched[record.path] = record
        for owner in chain.from_iterable(gone.values()):
            if (copy := unmatched.get(owner.path)) and _is_changed_copy(copy, owner):
                pairs.append((copy.fields, owner))
        return pairs


def _is_changed_copy(record: _Record, owner: _Owner) -> bool:
    keys = required_keys(type(owner.value)) if type(record.value) is type(owner.value) else None
    return keys is not None and all(record.fields.get(key) == owner.known.get(key) for key in keys)


def _records(value: object, tree: Any, path: _Path = ()) -> Iterator[_Record]:
    value = without_root(value)
    if isinstance(tree, dict):
        yield _Record(value, path, tree)
    for place, part in parts_of(value, tree):
        yield from _records(part, tree[place], (*path, place))


def _in_order_of(known: list[Any], stored: list[Any]) -> list[Any]:
    """Find the stored records of a set, whose order differs between processes."""
    if not all(isinstance(item, dict) for item in (*known, *stored)):
        return []

    def key(item: dict[Any, Any]) -> bytes:
        return msgpack.encode([item.get(name) for name in known[0]])

    by_key = {key(item): item for item in stored}
    return [by_key.get(key(item)) for item in known]


def _codec(encoded: tuple[str, bytes]) -> Any:
    return MODULES[encoded[0].partition(":")[0]]


def _decode(encoded: tuple[str, bytes]) -> Any:
    return _codec(encoded).decode(encoded[1])
