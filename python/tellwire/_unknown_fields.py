"""Preserves the fields of an entity's state that a newer version of the program has added."""

from __future__ import annotations

from typing import Any

from msgspec import msgpack


def keep_unknown_fields(stored: bytes, before: bytes, after: bytes) -> bytes:
    """Return the state `after` a turn, with the fields of `stored` that this program lacks.

    `before` is `stored` as this program has decoded and encoded it. If the turn has changed nothing,
    return `stored` itself.
    """
    original = msgpack.decode(stored)
    merged = _merge(original, msgpack.decode(before), msgpack.decode(after))
    return stored if merged == original else msgpack.encode(merged)


def _merge(stored: Any, before: Any, after: Any) -> Any:
    if all(isinstance(value, dict) for value in (stored, before, after)):
        unknown = {key: value for key, value in stored.items() if key not in before}
        known = {key: _merge(stored.get(key), before.get(key), new) for key, new in after.items()}
        return {**unknown, **known}
    if all(isinstance(value, list) for value in (stored, before, after)):
        return _merge_lists(stored, before, after) if len(stored) == len(before) else after
    return after


def _merge_lists(stored: list[Any], before: list[Any], after: list[Any]) -> list[Any]:
    """Match the elements by value, and an element that was changed in place by position."""
    unmatched: dict[bytes, list[int]] = {}
    for index in reversed(range(len(before))):
        unmatched.setdefault(msgpack.encode(before[index]), []).append(index)
    origins = [(unmatched.get(msgpack.encode(item)) or [-1]).pop() for item in after]
    remaining = {index for indexes in unmatched.values() for index in indexes}
    merged = []
    for position, (item, match) in enumerate(zip(after, origins, strict=True)):
        origin = position if match < 0 and position in remaining else match
        merged.append(item if origin < 0 else _merge(stored[origin], before[origin], item))
    return merged
