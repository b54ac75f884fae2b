"""Preserves the fields of states and rows that a newer version of the program has added.

Such a field belongs to the object that was decoded without it, and follows that object wherever a
turn moves it, also between the state and rows. A new object inherits only from an object that has
left the same state or row, and of which it appears to be a copy: it is equal, or it takes the same
place and has the same required fields. If a new object may be a copy but is not known to be one, the
turn fails.

The keys of a `dict` are never fields. A decoder may also read a key that it does not write, through
an alias or a validator. Such a key would override the handler's changes, and is then dropped.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, NamedTuple

from msgspec import msgpack

from tellwire._errors import MessageError
from tellwire._formats import typed_dict_keys
from tellwire._messages import format_named
from tellwire._parts import field_names, groups_of, parts_of, required_keys, without_root
from tellwire._trees import Encoded, decode_tree, encode_tree

_Path = tuple[object, ...]
Origin = tuple[str, int | str] | None
"""The collection and the ID of a row, or `None` for the state."""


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
    origin: Origin


class _Write(NamedTuple):
    """What a turn has last written to its state or to a row."""

    kept: set[tuple[Origin, _Path]]
    """The places from which the old records have come."""
    new: list[_Record]
    is_replacement: bool = False
    """Whether the value directly replaces one with unknown fields."""


class _Field(NamedTuple):
    record: dict[Any, Any]
    name: Any
    value: Any


class UnknownFields:
    """The fields of a stored state that this program's classes lack."""

    def __init__(
        self, state: object, stored: Encoded, known: Encoded, origin: Origin = None
    ) -> None:
        """Compare a stored state with `known`, which is the decoded `state` encoded again."""
        self._origin = origin
        self._stored, self._known, self._tree = stored, known, decode_tree(stored)
        self._typed_dicts = typed_dict_keys(type(state))
        self._owners: dict[int, _Owner] = {}
        self._respelled: list[tuple[Any, _Owner]] = []
        """The stored records and dicts that have other keys than their decoded form."""
        if stored != known:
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
        records = list(_records(state, tree))
        pairs = self._match(records, turn)
        paired = {id(fields) for fields, _ in pairs}
        turn.writes[self._origin] = _Write(
            {(owner.origin, owner.path) for _, owner in pairs},
            [record for record in records if id(record.fields) not in paired],
            is_replacement=bool(self.names()),
        )
        for record, owner in pairs:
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
            owner = _Owner(value, path, known, unknown if is_record else {}, self._origin)
            self._owners[id(value)] = owner
            if unknown:
                self._respelled.append((stored, owner))
            if unknown and not is_record and len(stored) == len(known):
                stored = {**dict(zip(known, stored.values(), strict=True)), **stored}
        elif isinstance(stored, list) and isinstance(known, list):
            has_order = len(stored) == len(known) and not isinstance(value, (set, frozenset))
            ordered = _in_order_of(known, stored)
            is_found = bool(ordered) and None not in ordered
            stored = dict(enumerate(stored if has_order and not is_found else ordered))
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
        self.writes: dict[Origin, _Write] = {}
        self._values: list[UnknownFields] = []

    @property
    def has_unknown_fields(self) -> bool:
        """Whether the turn has decoded any value with unknown fields."""
        return bool(self.owners)

    def add(self, unknown: UnknownFields) -> None:
        """Follow the objects of a decoded value."""
        if unknown.names():
            self.owners.update(unknown._owners)
            self._values.append(unknown)
            if write := self.writes.get(unknown._origin):
                write.kept.update((owner.origin, owner.path) for owner in unknown._owners.values())

    def remove(self, origin: Origin) -> None:
        """Note that the turn has removed a row."""
        if self.owners:
            self.writes[origin] = _Write(set(), [])

    def clear(self, collection: str) -> None:
        """Note that the turn has removed all rows of a collection."""
        for origin in [*self.writes, *(each._origin for each in self._values)]:
            if origin is not None and origin[0] == collection:
                self.remove(origin)

    def check(self) -> None:
        """Raise if the turn drops an object with unknown fields, and may store a copy of it."""
        kept = {place for write in self.writes.values() for place in write.kept}
        new = _NewRecords(self.writes)
        for value in self._values if new.classes else ():
            if value._origin not in self.writes:
                continue
            dropped = [
                owner
                for owner in value._owners.values()
                if owner.unknown
                and type(owner.value) in new.classes
                and (owner.origin, owner.path) not in kept
            ]
            constants = _constants_in(value._stored) if dropped else {}
            for owner in dropped:
                if new.may_have_copy(owner, constants):
                    name, key = type(owner.value).__name__, next(iter(owner.unknown))
                    raise MessageError(
                        f"a new {name} replaces one with the field `{key}`, which this program "
                        "does not know and would delete; change the object in place, or list the "
                        "field in `ignore` if it was removed"
                    )


class _NewRecords:
    """The records that a turn has created, arranged for finding the copies among them."""

    def __init__(self, writes: dict[Origin, _Write]) -> None:
        self.classes: set[type] = set()
        self._places: set[tuple[type, Origin, _Path]] = set()
        self._parts: set[tuple[type, Any, int]] = set()
        for origin, write in writes.items():
            for record in write.new:
                self.classes.add(cls := type(record.value))
                self._parts.update((cls, key, id(part)) for key, part in _fields(record.value))
                if write.is_replacement:
                    self._places.add((cls, origin, record.path))

    def may_have_copy(self, owner: _Owner, constants: dict[int, object]) -> bool:
        """Return whether a new record takes the place of an object, or has one of its parts.

        `dataclasses.replace` and its relatives pass on the very objects of the other fields. A
        constant, such as a small number, is a sign of a copy only if there is no better one.
        """
        cls, fields = type(owner.value), _fields(owner.value)
        fields = [each for each in fields if id(each[1]) not in constants] or fields
        is_shared = any((cls, key, id(part)) in self._parts for key, part in fields)
        return is_shared or (cls, owner.origin, owner.path) in self._places


def _constants_in(stored: Encoded) -> dict[int, object]:
    """Return the parts of a second decoding by `id`. Only constants are also parts of the first."""
    known = format_named(stored[0])
    groups = groups_of(known[1].decode(stored[1])) if known else ()
    return {id(part): part for group in groups for it in group.values for _, part in _fields(it)}


def _fields(record: object) -> list[tuple[Any, object]]:
    if isinstance(record, dict):
        return list(record.items())
    return [(key, getattr(record, name, None)) for key, name in field_names(record).items()]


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
    """Find the stored records of a set, or of a list that a load hook may sort or trim."""
    if not (known and stored and all(isinstance(item, dict) for item in chain(known, stored))):
        return []

    def match(names: list[Any]) -> list[Any]:
        by_key: dict[bytes, list[Any]] = {}
        for item in reversed(stored):
            by_key.setdefault(msgpack.encode(list(map(item.get, names))), []).append(item)
        keys = (msgpack.encode(list(map(item.get, names))) for item in known)
        return [by_key[key].pop() if by_key.get(key) else None for key in keys]

    names = [name for name in known[0] if name in stored[0]]
    if None not in (found := match(names)):
        return found
    # A nested record differs if it has unknown fields itself.
    names = [name for name in names if not isinstance(known[0][name], (dict, list))]
    return match(names) if names else found
