"""Preserves the fields of an entity's state that a newer version of the program has added.

Such a field belongs to the object that was decoded without it, and follows that object wherever a
turn moves it. A new object inherits nothing, unless it is an equal copy of an object that is gone.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from msgspec import msgpack

from tellwire._formats import MODULES
from tellwire._parts import parts_of, without_root


class _Owner(NamedTuple):
    value: object
    """The reference keeps the object's `id` from being reused."""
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
        """Add the fields to an encoding of the state. If nothing has changed, return the stored state."""
        tree, has_unknown = _decode(encoded), bool(self.names())
        if has_unknown:
            for fields, owner in self._match(list(_records(state, tree))):
                fields.update({**owner.unknown, **fields})
        if encoded[0] == self._stored[0] and tree == self._tree:
            return self._stored
        return (encoded[0], _codec(encoded).encode(tree)) if has_unknown else encoded

    def _collect(self, value: object, stored: Any, known: Any) -> None:
        value = without_root(value)
        if isinstance(stored, dict) and isinstance(known, dict):
            unknown = {key: part for key, part in stored.items() if key not in known}
            self._owners[id(value)] = _Owner(value, known, unknown)
        elif isinstance(stored, list) and isinstance(known, list) and len(stored) == len(known):
            is_set = isinstance(value, (set, frozenset))
            stored = dict(enumerate(_in_order_of(known, stored) if is_set else stored))
        else:
            return
        for place, part in parts_of(value, known):
            self._collect(part, stored.get(place), known[place])

    def _match(self, records: list[tuple[int, Any]]) -> list[tuple[Any, _Owner]]:
        """Pair the encoded records with their originals."""
        present = {identity for identity, _ in records}
        gone: dict[bytes, list[_Owner]] = {}
        for identity, owner in reversed(self._owners.items()):
            if identity not in present:
                gone.setdefault(msgpack.encode(owner.known), []).append(owner)
        pairs = []
        for identity, fields in records:
            if identity in self._owners:
                pairs.append((fields, self._owners[identity]))
            elif originals := gone.get(msgpack.encode(fields)):
                pairs.append((fields, originals.pop()))
        return pairs


def _records(value: object, tree: Any) -> Iterator[tuple[int, Any]]:
    """Yield the `id` and the encoded fields of each record in a value."""
    value = without_root(value)
    if isinstance(tree, dict):
        yield id(value), tree
    for place, part in parts_of(value, tree):
        yield from _records(part, tree[place])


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
