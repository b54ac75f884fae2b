"""Finds the stored keys that the validators of a pydantic model read."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from typing import Any

from tellwire._shapes import Layout, Record
from tellwire._trees import Encoded, decode_tree

Key = tuple[Record, Any]
"""A key of the stored records of one class."""


def keys_read_by(model: Any, layout: Layout, stored: Encoded, keys: list[Key]) -> set[Key]:
    """Return the keys that validation looks up, or whose values affect its result."""

    def validate(keys: Collection[Key], edit: Callable[[Key, dict[Any, Any]], object]) -> Any:
        tree = decode_tree(stored)
        for record, fields in list(layout.walk(tree)):
            for key in [key for key in fields if (record, key) in keys]:
                edit((record, key), fields)
        return model.model_validate(tree, strict=False).model_dump(warnings=False)

    def have_effect(keys: Collection[Key]) -> bool:
        for edit in (_remove, _change_type):
            first = validate((), edit)
            try:
                edited = validate(keys, edit)
            except Exception:
                return True
            if _differs(edited, first, validate((), edit)):
                return True
        return False

    read: set[Key] = set()

    def watch(key: Key, fields: dict[Any, Any]) -> None:
        watched = _Watched(key[1])
        watched.on_lookup = lambda: read.add(key)
        fields[watched] = fields.pop(key[1])

    with suppress(Exception):
        validate(set(filter(_can_watch, keys)), watch)
    # A validator that rewrites all keys, for example to snake case, looks up none of them.
    if (others := [key for key in keys if key not in read]) and have_effect(set(others)):
        tried: Counter[Record] = Counter()
        for record, key in others:
            tried[record] += 1
            # The class bounds the work that a peer can cause.
            if tried[record] <= 2 * len(record.fields) and have_effect([(record, key)]):
                read.add((record, key))
    return read


class _Watched(str):
    """A key that notices a lookup, even in a copy of its `dict`."""

    on_lookup: Callable[[], None]

    def __hash__(self) -> int:
        return str.__hash__(self)

    def __eq__(self, other: object) -> bool:
        if is_equal := str.__eq__(self, other) is True:
            self.on_lookup()
        return is_equal


def _can_watch(key: Key) -> bool:
    """Return whether a lookup is significant. Pydantic also tries the other members of a union."""
    record, name = key
    return isinstance(name, str) and not any(each.field_of(name) for each in record.rivals)


def _remove(key: Key, fields: dict[Any, Any]) -> None:
    del fields[key[1]]


def _change_type(key: Key, fields: dict[Any, Any]) -> None:
    fields[key[1]] = 1 if isinstance(fields[key[1]], list) else [1]


def _differs(edited: Any, first: Any, second: Any) -> bool:
    """Compare a result with two others, except where those differ, as random defaults do."""
    if first == second:
        return bool(edited != first)
    if not isinstance(first, (dict, list, tuple)) or type(first) is not type(second):
        return False
    if type(edited) is not type(first) or len(edited) != len(first):
        return True
    parts = [each.values() if isinstance(each, dict) else each for each in (edited, first, second)]
    return any(map(_differs, *parts))
