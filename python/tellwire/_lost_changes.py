"""Finds the changes of a turn that the next load would alter, such as in a `__post_init__`.

The encoded forms are compared, so a tuple in a `list` field is no difference. A hook may also
reorder a list, and derive a field that the handler has not changed.

A hook that trims a list or lowers a text only normalizes a change. The change is lost if a container
loads empty, if the hook resets the field without looking at it, or if each load alters the value
again. An `init=False` field is usually derived from other fields, so a new value at each load is no
loss there. But its change is lost if the turn has changed nothing else, and the hook overwrites it.
"""

from __future__ import annotations

import copy
import dataclasses
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Hashable, Iterator
from contextlib import suppress
from typing import Any, NamedTuple, NoReturn

from msgspec import Struct, structs

from tellwire._parts import field_names, parts_of
from tellwire._trees import Encoded, decode_tree, encode_tree


class Alteration(NamedTuple):
    """A change of the handler that a load alters."""

    location: str
    """The way from the state to the value, such as `Cart.lines[…].cents`."""
    path: tuple[Any, ...] = ()
    """The keys and indexes that lead to the value in the encoded form."""
    is_init: bool = True
    """Whether the value is anything other than an `init=False` field."""
    is_discarded: bool = False
    """Whether the load empties or resets the value."""


def find_lost_change(
    state: object,
    before: Encoded | None,
    after: Encoded,
    loaded: Encoded,
    load: Callable[[Encoded], Encoded],
) -> str | None:
    """Return the location of a change that a load alters by more than a normalization.

    `before` and `after` encode `state` around the turn. Without `before`, every field counts as
    changed. `load` decodes and encodes, and `loaded` is its result for `after`.
    """
    if loaded == after:
        return None
    comparison = _Comparison(None if before is None else decode_tree(before))
    root = Alteration(type(state).__name__)
    alterations = list(comparison.find(state, decode_tree(after), decode_tree(loaded), root))
    lost = next((each for each in alterations if each.is_discarded), None)
    if alterations and lost is None:
        lost = _find_unstable(alterations, before, after, loaded, load)
    return None if lost is None else lost.location


def _find_unstable(
    alterations: list[Alteration],
    before: Encoded | None,
    after: Encoded,
    loaded: Encoded,
    load: Callable[[Encoded], Encoded],
) -> Alteration | None:
    first = decode_tree(loaded)
    if of_init_fields := [each for each in alterations if each.is_init]:
        second = decode_tree(load(loaded))
        return next((each for each in of_init_fields if not _agree(first, second, each.path)), None)
    if before is None or first != decode_tree(before):
        return None
    # The hook ignores the fields if the result is the same without them.
    tree = decode_tree(after)
    for alteration in alterations:
        del _part_at(tree, alteration.path[:-1])[alteration.path[-1]]
    try:
        without = decode_tree(load(encode_tree(after[0], tree)))
    except Exception:
        return alterations[0]
    return alterations[0] if first == without else None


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

    def find(
        self, value: object, after: Any, loaded: Any, here: Alteration
    ) -> Iterator[Alteration]:
        if _is_equivalent(after, loaded):
            return
        if (
            type(after) is not type(loaded)
            or not isinstance(after, (dict, list))
            or (isinstance(after, list) and len(after) != len(loaded))
        ):
            yield here
            return
        parts, names, found = dict(parts_of(value, after)), field_names(value), _places(loaded)
        for place, part in _places(after).items():
            if part == found.get(place) or self._is_unchanged(place, part):
                continue
            if (name := names.get(place)) is None:
                inner = Alteration(f"{here.location}[…]", (*here.path, place))
            else:
                location = f"{here.location}.{name}"
                inner = Alteration(location, (*here.path, place), _is_init(value, name))
            is_emptied = isinstance(parts.get(place), _CONTAINERS) and part and not found.get(place)
            if is_emptied and place in found:
                yield inner._replace(is_discarded=True)
            elif altered := list(self.find(parts.get(place), part, found.get(place), inner)):
                is_reset = name is not None and _is_reset(value, name)
                yield from [inner._replace(is_discarded=True)] if is_reset else altered

    def _is_unchanged(self, place: Any, part: Any) -> bool:
        if place not in self._canonical:
            self._canonical[place] = set(map(_canonical, self._earlier[place]))
        return _canonical(part) in self._canonical[place]


class _Untouchable:
    """A value that raises an exception when it is used."""

    def _fail(self, *_: object) -> NoReturn:
        raise TypeError

    __bool__ = __eq__ = __format__ = __getattribute__ = __repr__ = __str__ = _fail


def load_without(record: Any, fields: Container[str], removed: str | None = None) -> Any:
    """Return a copy of a record on which its hook has run, up to the first use of `fields`.

    The copy starts without the attribute `removed`. The result is `None` if there is no hook.
    """
    hook = getattr(type(record), "__post_init__", None)
    if (hook := hook or getattr(type(record), "__attrs_post_init__", None)) is None:
        return None
    assign = structs.force_setattr if isinstance(record, Struct) else object.__setattr__
    probe = None
    with suppress(Exception):
        probe = copy.copy(record)
        attributes = getattr(probe, "__dict__", {})
        attributes.pop(removed, None)
        for name in field_names(record).values():
            part = _Untouchable() if name in fields else copy.copy(getattr(record, name))
            assign(probe, name, part)
        hook(probe)
    return probe


def _is_reset(record: Any, name: str) -> bool:
    """Return whether a record's hook sets a field to its initial value without looking at it."""
    with suppress(Exception):
        value = getattr(load_without(record, [name]), name)
        return not value or bool(value == getattr(type(record)(), name))
    return False


def _is_init(record: Any, name: str) -> bool:
    is_dataclass = dataclasses.is_dataclass(record)
    fields = dataclasses.fields(record) if is_dataclass else getattr(record, "__attrs_attrs__", ())
    return all(field.init for field in fields if field.name == name)


def _agree(one: Any, other: Any, path: tuple[Any, ...]) -> bool:
    """Compare two trees at a path, or at the last container if the path leaves a tree."""
    for place in path:
        if not (_has_place(one, place) and _has_place(other, place)):
            break
        one, other = one[place], other[place]
    return _is_equivalent(one, other)


def _has_place(tree: Any, place: Any) -> bool:
    if isinstance(tree, list):
        return place in range(len(tree))
    return isinstance(tree, dict) and place in tree


def _part_at(tree: Any, path: tuple[Any, ...]) -> Any:
    for place in path:
        tree = tree[place]
    return tree


def _is_equivalent(one: Any, other: Any) -> bool:
    return bool(one == other) or _canonical(one) == _canonical(other)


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


_CONTAINERS = (dict, list, tuple, set, frozenset)
