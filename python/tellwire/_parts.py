"""Relates the parts of a value to the elements of its encoded form."""

from __future__ import annotations

import dataclasses
import functools
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from itertools import chain, repeat
from typing import Any, NamedTuple

from msgspec.inspect import type_info


class Group(NamedTuple):
    """The objects of one class that a value has in one field, in any number of records."""

    location: str
    """The innermost field, such as `Line.cents`."""
    cls: type
    values: list[Any]


def groups_of(value: object) -> Iterator[Group]:
    """Yield all objects inside a value that are not primitives. The value must have no cycle.

    Each step handles a whole group, which keeps the loops over the objects out of Python.
    """
    pending: list[tuple[str, list[Any]]] = [(type(value).__name__, [value])]
    while pending:
        location, values = pending.pop()
        classes = set(map(type, values))
        for cls in classes - _PRIMITIVES:
            group: Any = values if len(classes) == 1 else [it for it in values if type(it) is cls]
            yield Group(location, cls, group)
            if issubclass(cls, _COLLECTIONS):
                pending.append((location, list(chain.from_iterable(group))))
                if issubclass(cls, dict):
                    pending.append((location, list(chain.from_iterable(map(dict.values, group)))))
            for name in attribute_names(cls) or ():
                column = list(map(getattr, group, repeat(name), repeat(None)))
                if not _PRIMITIVES.issuperset(map(type, column)):
                    pending.append((f"{cls.__name__}.{name}", column))


def _find_attribute_names(cls: Any) -> tuple[str, ...] | None:
    if hasattr(cls, "model_fields"):
        return (*cls.model_fields, "__pydantic_extra__")
    if hasattr(cls, "__attrs_attrs__"):
        return tuple(field.name for field in cls.__attrs_attrs__)
    if dataclasses.is_dataclass(cls):
        return tuple(field.name for field in dataclasses.fields(cls))
    return getattr(cls, "__struct_fields__", None)


attribute_names: Callable[[Any], tuple[str, ...] | None] = functools.cache(_find_attribute_names)
"""Return the attributes that hold the fields of a record class, or `None` for any other class."""


def without_root(value: Any) -> Any:
    """Return the content of a pydantic root model, or any other value as it is."""
    return value.root if getattr(type(value), "__pydantic_root_model__", False) else value


def field_names(value: Any) -> Mapping[str, str]:
    """Return the names of a record's fields by their encoded names."""
    return _field_names_of(type(value))


def _find_field_names(cls: Any) -> Mapping[str, str]:
    if hasattr(cls, "model_fields"):
        return {field.serialization_alias or name: name for name, field in cls.model_fields.items()}
    if hasattr(cls, "__struct_fields__"):
        return dict(zip(cls.__struct_encode_fields__, cls.__struct_fields__, strict=True))
    fields: Any = (
        dataclasses.fields(cls)
        if dataclasses.is_dataclass(cls)
        else getattr(cls, "__attrs_attrs__", ())
    )
    return {field.name: field.name for field in fields}


def required_keys(cls: Any) -> list[str] | None:
    """Return the encoded names of the fields without defaults, or `None` if `cls` is no record."""
    if hasattr(cls, "model_fields"):
        fields = cls.model_fields.items()
        return [field.serialization_alias or name for name, field in fields if field.is_required()]
    fields = getattr(type_info(cls), "fields", None)
    return None if fields is None else [field.encode_name for field in fields if field.required]


def is_flat(value: Any) -> bool:
    """Return whether a value is a primitive or a collection of primitives."""
    if not isinstance(value, _COLLECTIONS):
        return type(value) in _PRIMITIVES
    return _PRIMITIVES.issuperset(map(type, value.values() if isinstance(value, dict) else value))


def parts_of(value: Any, encoded: Any) -> Iterator[tuple[Any, Any]]:
    """Yield the parts that may contain records, each with its key or index in `encoded`."""
    if is_flat(value) or not isinstance(encoded, (dict, list)):
        return
    places = list(encoded) if isinstance(encoded, dict) else range(len(encoded))
    if not isinstance(value, _COLLECTIONS):
        names: Mapping[Any, str] = field_names(value)
        yield from ((key, getattr(value, names[key])) for key in places if key in names)
    elif len(value) == len(encoded):
        yield from zip(places, value.values() if isinstance(value, dict) else value, strict=True)


_field_names_of: Callable[[Any], Mapping[str, str]] = functools.cache(_find_field_names)
_COLLECTIONS = (dict, list, tuple, deque, set, frozenset)
_PRIMITIVES = frozenset([str, int, float, bool, bytes, type(None)])
