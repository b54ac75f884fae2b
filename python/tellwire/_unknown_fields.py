"""Preserves the fields of states and rows that a newer version of the program has added.

Such a field belongs to the object that was decoded without it, and follows that object wherever a
turn moves it, also between the state and rows. A new object inherits only from an object that has
left the same state or row, and of which it appears to be a copy: it is equal, or it takes the same
place and has the same required fields.

The keys of a `dict` are never fields. A decoder may also read a key that it does not write, through
an alias or a validator. Such a key would override the handler's changes, and is then dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, NamedTuple

from msgspec import msgpack

from tellwire._formats import typed_dict_keys
from tellwire._parts import parts_of, required_keys, without_root
from tellwire._trees import Encoded, decode_tree, encode_tree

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


class _Field(NamedTuple):
    record: dict[Any, Any]
    name: Any
    value: Any


class UnknownFields:
    """The fields of a stored state that this program's classes lack."""

    def __init__(self, state: object, stored: Encoded, known: Encoded) -> None:
        """Compare a stored state with `known`, which is the decoded `state` encoded again."""
        self._stored, self._known, self._tree = stored, known, decode_tree(stored)
        self._typed_dicts = typed_dict_keys(type(state))
        self._owners: dict[int, _Owner] = {}
        self._respelled: list[tuple[Any, _Owner]] = []
        """The stored records and dicts that have other keys than their decoded form."""
        self._collect(state, self._tree, decode_tree(known))

    def names(self) -> list[str]:
        """Return the names of the fields, at any depth."""
        return [name for owner in self._owners.values() for name in owner.unknown]

    def restore(
        self,
        state: object,
        encoded: Encoded,
        is_faithful: Callable[[Encoded], bool],
        turn: TurnObjects | None = None,
    ) -> Encoded:
        """Add the fields to an encoding of the state. An unchanged state keeps its bytes.

        `is_faithful` returns whether an encoding decodes to the state. `turn` has the objects that
        may have come from other stored values.
        """
        tree = decode_tree(encoded)
        kept = self._kept_fields(state, tree, turn or TurnObjects())
        for fields in kept.values():
            _add(fields)
        if encoded == self._known and tree == self._tree:
            return self._stored
        if not kept:
            return encoded
        if is_faithful(restored := encode_tree(encoded[0], tree)):
            return restored
        for fields in kept.values():
            _remove(fields)
        for fields in kept.values():
            _add(fields)
            if is_faithful(restored := encode_tree(encoded[0], tree)):
                encoded = restored
            else:
                _remove(fields)
        return encoded

    def without_overriding_keys(self) -> Encoded | None:
        """Return the stored state without the keys whose values were decoded in place of others.

        The result is `None` if there are no such keys. No other method may be called afterwards.
        """
        overriding = [
            (stored, key)
            for stored, owner in self._respelled
            for key in _overriding_keys(stored, owner)
        ]
        for stored, key in overriding:
            del stored[key]
        return encode_tree(self._stored[0], self._tree) if overriding else None

    def _kept_fields(
        self, state: object, tree: Any, turn: TurnObjects
    ) -> dict[tuple[type, Any], list[_Field]]:
        """Group the fields by class and name, because a decoder treats those alike."""
        kept: dict[tuple[type, Any], list[_Field]] = {}
        if not turn.has_unknown_fields and not self.names():
            return kept
        for record, owner in self._match(list(_records(state, tree)), turn):
            for name, value in owner.unknown.items():
                if name not in record:
                    field = _Field(record, name, value)
                    kept.setdefault((type(owner.value), name), []).append(field)
        return kept

    def _collect(self, value: object, stored: Any, known: Any, path: _Path = ()) -> None:
        value = without_root(value)
        if isinstance(stored, dict) and isinstance(known, dict):
            unknown = {key: part for key, part in stored.items() if key not in known}
            is_record = not isinstance(value, dict) or self._is_typed_dict(known)
            owner = _Owner(value, path, known, unknown if is_record else {})
            self._owners[id(value)] = owner
            if unknown:
                self._respelled.append((stored, owner))
            if unknown and not is_record and len(stored) == len(known):
                stored = {**dict(zip(known, stored.values(), strict=True)), **stored}
        elif isinstance(stored, list) and isinstance(known, list) and len(stored) == len(known):
            is_set = isinstance(value, (set, frozenset))
            stored = dict(enumerate(_in_order_of(known, stored) if is_set else stored))
        else:
            return
        for place, part in parts_of(value, known):
            self._collect(part, stored.get(place), known[place], (*path, place))

    def _is_typed_dict(self, known: dict[Any, Any]) -> bool:
        """At run time, only its keys distinguish a `TypedDict` from another `dict`."""
        return any(keys.issuperset(known) for keys in self._typed_dicts)

    def _match(self, records: list[_Record], turn: TurnObjects) -> list[tuple[Any, _Owner]]:
        """Pair the encoded records with their originals."""
        present = {id(record.value) for record in records}
        gone: dict[bytes, list[_Owner]] = {}
        for identity, owner in reversed(self._owners.items()):
            if identity not in present:
                gone.setdefault(msgpack.encode(owner.known), []).append(owner)
        pairs, unmatched = [], {}
        for record in records:
            if same := turn.owners.get(id(record.value)) or self._owners.get(id(record.value)):
                pairs.append((record.fields, same))
            elif originals := gone.get(msgpack.encode(record.fields)):
                pairs.append((record.fields, originals.pop()))
            else:
                unmatched[record.path] = record
        for owner in chain.from_iterable(gone.values()):
            if (copy := unmatched.get(owner.path)) and _is_changed_copy(copy, owner):
                pairs.append((copy.fields, owner))
        return pairs


class TurnObjects:
    """The objects of a turn's state and rows that have unknown fields, by their identity."""

    def __init__(self) -> None:
        self.owners: dict[int, _Owner] = {}

    @property
    def has_unknown_fields(self) -> bool:
        """Whether the turn has decoded any value with unknown fields."""
        return bool(self.owners)

    def add(self, unknown: UnknownFields) -> None:
        """Follow the objects of a decoded value."""
        if unknown.names():
            self.owners.update(unknown._owners)


def _add(fields: list[_Field]) -> None:
    for field in fields:
        field.record[field.name] = field.value


def _remove(fields: list[_Field]) -> None:
    for field in fields:
        del field.record[field.name]


def _overriding_keys(stored: dict[Any, Any], owner: _Owner) -> list[Any]:
    # A migration that adds an old field to an empty one overrides nothing.
    replacements = [
        part
        for key, part in owner.known.items()
        if stored.get(key, part) != part and (stored[key] or isinstance(owner.value, dict))
    ]
    return [key for key, part in stored.items() if key not in owner.known and part in replacements]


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
