"""Finds the changes of a turn that the next load would undo, such as in a `__post_init__`.

The encoded forms are compared, so a tuple in a `list` field is no difference. A hook may also
reorder a list, and derive a field that the handler has not changed.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Hashable
from typing import Any

from tellwire._parts import field_names, parts_of
from tellwire._trees import Encoded, decode_tree


def find_lost_change(
    state: object, before: Encoded | None, after: Encoded, loaded: Encoded
) -> str | None:
    """Return the location of a lost change, or `None` if there is none.

    `before` and `after` encode `state` around the turn, and `loaded` is `after` decoded and encoded.
    Without `before`, every field counts as changed.
    """
    if loaded == after:
        return None
    comparison = _Comparison(None if before is None else decode_tree(before))
    return comparison.find(state, decode_tree(after), decode_tree(loaded), type(state).__name__)


class _Comparison:
    def __init__(self, before: Any) -> None:
        # The values are listed by key or index instead of by path, because a turn moves records.
        self._earlier: dict[Any, list[Any]] = defaultdict(list)
        self._canonical: dict[Any, set[Hashable]] = {}
        trees = [before]
        for tree in trees:
            for place, part in _places(tree).items():
                self._earlier[place].append(part)
                trees.append(part)

    def find(self, value: object, after: Any, loaded: Any, location: str) -> str | None:
        if after == loaded or _canonical(after) == _canonical(loaded):
            return None
        if type(after) is not type(loaded) or not isinstance(after, (dict, list)):
            return location
        if isinstance(after, list) and len(after) != len(loaded):
            return location
        parts, names, found = dict(parts_of(value, after)), field_names(value), _places(loaded)
        for place, part in _places(after).items():
            inner = location + (f".{names[place]}" if place in names else "[…]")
            lost = self.find(parts.get(place), part, found.get(place), inner)
            if lost is not None and not self._is_unchanged(place, part):
                return lost
        return None

    def _is_unchanged(self, place: Any, part: Any) -> bool:
        if place not in self._canonical:
            self._canonical[place] = set(map(_canonical, self._earlier[place]))
        return _canonical(part) in self._canonical[place]


def _places(tree: Any) -> dict[Any, Any]:
    if isinstance(tree, list):
        return dict(enumerate(tree))
    return tree if isinstance(tree, dict) else {}


def _canonical(tree: Any) -> Hashable:
    """Return a form that ignores order, and whether a number is an `int`, `float` or `Decimal`."""
    if isinstance(tree, dict):
        return frozenset((_canonical(key), _canonical(part)) for key, part in tree.items())
    if isinstance(tree, list):
        return frozenset(Counter(map(_canonical, tree)).items())
    return str(tree).removesuffix(".0")
