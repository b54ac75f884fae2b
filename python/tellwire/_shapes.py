"""Shapes: where the records of a class are in its encoded form, for msgspec and pydantic alike."""

from __future__ import annotations

import typing
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from msgspec import inspect

from tellwire._formats import is_pydantic


@dataclass(eq=False)
class Shape:
    """What may occur at one place of a tree. The members of a union are merged."""

    records: list[Record] = field(default_factory=list)
    inside: dict[str | int, Shape] = field(default_factory=dict)
    """The shapes of a list's `items`, a map's `keys` and `values`, and a tuple's positions."""

    def part(self, name: str | int) -> Shape:
        """Return an entry of `inside`, which is added if necessary."""
        return self.inside.setdefault(name, Shape())

    def nearest_records(self) -> Iterator[Record]:
        """Yield the records that are here or in containers, but not those in other records."""
        yield from self.records
        for shape in self.inside.values():
            yield from shape.nearest_records()


@dataclass(eq=False)
class Record:
    """A class that is encoded as a map of its fields. A key is the encoded name of a field."""

    cls: Any
    fields: dict[str, Shape] = field(default_factory=dict)
    has_defaults: bool = False
    choices: dict[str, tuple[Any, ...]] = field(default_factory=dict)
    """The values of the tag and of `Literal` fields, which tell the members of a union apart."""
    validation_aliases: dict[str, str] = field(default_factory=dict)
    """The further keys that pydantic reads, with the keys of their fields."""
    aliases: dict[str, str] = field(default_factory=dict)
    """The former keys that the program has declared, with the keys of their fields."""
    ignored: set[str] = field(default_factory=set)
    rivals: set[Record] = field(default_factory=set)
    """The other members of the unions in which the class occurs."""

    def field_of(self, key: Any) -> str | None:
        """Return the key of the field that reads a stored key."""
        if key in self.fields:
            return typing.cast("str", key)
        return self.aliases.get(key) or self.validation_aliases.get(key)

    def unknown_keys(self, tree: dict[Any, Any]) -> list[Any]:
        """Return the keys of a stored record that the class neither declares nor ignores."""
        return [key for key in tree if self.field_of(key) is None and key not in self.ignored]

    def missing_keys(self, tree: dict[Any, Any]) -> list[str]:
        """Return the keys of the fields that a stored record lacks."""
        present = set(map(self.field_of, tree))
        return [key for key in self.fields if key not in present]


class Layout:
    """The shape of a message class or union, with all records and classes inside it."""

    def __init__(self, cls: Any) -> None:
        self.root = Shape()
        self.classes: set[type] = set()
        self._records: dict[int, Record] = {}
        self._definitions: dict[str, Any] = {}
        if is_pydantic(cls):
            self._add_schema(self.root, dict(cls.__pydantic_core_schema__), (), None)
        else:
            self._add_type(self.root, inspect.type_info(cls), ())

    @property
    def records(self) -> list[Record]:
        """The records at any depth."""
        return list(self._records.values())

    def paths(self) -> dict[Record, str]:
        """Return the shortest path to each record, as a prefix such as `lines.`."""
        paths = dict.fromkeys(self.root.nearest_records(), "")
        pending = list(paths)
        for record in pending:
            for key, shape in record.fields.items():
                for inner in shape.nearest_records():
                    if inner not in paths:
                        paths[inner] = f"{paths[record]}{key}."
                        pending.append(inner)
        return paths

    def walk(self, tree: Any) -> Iterator[tuple[Record, dict[Any, Any]]]:
        """Yield the maps of a tree that are records. The caller may change each map's keys."""
        pending = [(self.root, tree)]
        for shape, part in pending:
            if isinstance(part, dict) and (record := _record_of(shape, part)):
                yield record, part
                for key, value in part.items():
                    if isinstance(value, _NESTING) and (name := record.field_of(key)):
                        pending.append((record.fields[name], value))
            elif isinstance(part, _NESTING):
                inside: dict[str | int, Any] = {"items": part}
                if isinstance(part, dict):
                    inside = {"keys": part, "values": part.values()}
                else:
                    inside |= {at: part[at : at + 1] for at in shape.inside if isinstance(at, int)}
                for place, values in inside.items():
                    if (inner := shape.inside.get(place)) and any(inner.nearest_records()):
                        pending += [(inner, value) for value in values]

    def _new_record(self, shape: Shape, source: object, cls: Any) -> Record | None:
        """Add the record for a type or schema to a shape, and return the record if it is new."""
        is_new = id(source) not in self._records
        record = self._records.setdefault(id(source), Record(cls))
        if record not in shape.records:
            for other in shape.records:
                other.rivals.add(record)
                record.rivals.add(other)
            shape.records.append(record)
        return record if is_new else None

    def _add_type(self, shape: Shape, info: Any, ancestors: tuple[int, ...]) -> None:
        if id(info) in ancestors:
            return
        ancestors = (*ancestors, id(info))
        if hasattr(info, "fields"):
            cls = typing.get_origin(info.cls) or info.cls
            self.classes.add(cls)
            if isinstance(info, inspect.NamedTupleType) or getattr(info, "array_like", False):
                for at, each in enumerate(
                    info.fields, 1 if getattr(info, "tag_field", None) else 0
                ):
                    self._add_type(shape.part(at), each.type, ancestors)
            elif record := self._new_record(shape, info, cls):
                self._add_fields(record, info)
        for at, part in enumerate(getattr(info, "item_types", ())):
            self._add_type(shape.part(at), part, ancestors)
        for attribute, name in _TYPE_PARTS.items():
            parts = getattr(info, attribute, ())
            for part in parts if isinstance(parts, tuple) else (parts,):
                self._add_type(shape.part(name) if name else shape, part, ancestors)

    def _add_fields(self, record: Record, info: Any) -> None:
        if getattr(info, "tag_field", None):
            record.fields[info.tag_field], record.choices[info.tag_field] = Shape(), (info.tag,)
        for each in info.fields:
            record.has_defaults |= not each.required
            self._add_type(record.fields.setdefault(each.encode_name, Shape()), each.type, ())

    def _add_schema(self, shape: Shape, schema: Any, refs: tuple[str, ...], cls: Any) -> None:
        """Add a core schema of pydantic. `cls` is the model or dataclass that contains it."""
        if isinstance(schema, (list, tuple)):
            for each in schema:
                self._add_schema(shape, each, refs, cls)
        if not isinstance(schema, dict):
            return
        self._definitions.update({each["ref"]: each for each in schema.get("definitions", ())})
        if (ref := schema.get("schema_ref")) and ref not in refs:
            self._add_schema(shape, self._definitions.get(ref), (*refs, ref), cls)
        if schema.get("type") in ("model", "dataclass", "typed-dict", "named-tuple"):
            cls = schema.get("cls", dict)
            self.classes.add(cls)
        if schema.get("type") in ("model-fields", "dataclass-args", "typed-dict"):
            if record := self._new_record(shape, schema, cls):
                self._add_schema_fields(record, schema["fields"])
        elif schema.get("type") in ("tuple", "named-tuple") and "variadic_item_index" not in schema:
            for at, part in enumerate(schema.get("fields") or schema.get("items_schema", ())):
                self._add_schema(shape.part(at), part, refs, cls)
            return
        for key, name in _SCHEMA_PARTS.items():
            if part := schema.get(key):
                is_tagged = key == "choices" and isinstance(part, dict)
                part = list(part.values()) if is_tagged else part
                self._add_schema(shape.part(name) if name else shape, part, refs, cls)

    def _add_schema_fields(self, record: Record, fields: Any) -> None:
        fields = fields if isinstance(fields, dict) else {each["name"]: each for each in fields}
        for name, each in fields.items():
            key, schema = each.get("serialization_alias") or name, each["schema"]
            if schema["type"] == "default":
                record.has_defaults, schema = True, schema["schema"]
            if schema["type"] == "literal":
                record.choices[key] = tuple(getattr(it, "value", it) for it in schema["expected"])
            alias = each.get("validation_alias") or []
            for path in [[alias]] if isinstance(alias, str) else alias:
                if isinstance(path, list) and len(path) == 1:
                    record.validation_aliases[path[0]] = key
            self._add_schema(record.fields.setdefault(key, Shape()), schema, (), record.cls)


def _record_of(shape: Shape, tree: dict[Any, Any]) -> Record | None:
    """Return the record that fits a map best, or `None` if the map is a `dict`."""
    records = shape.records
    if "values" in shape.inside:
        records = [record for record in records if not record.unknown_keys(tree)]
    if len(records) < 2:
        return records[0] if records else None

    def distance(record: Record) -> tuple[int, int, int]:
        wrong = [key for key, all in record.choices.items() if key in tree and tree[key] not in all]
        differing = len(record.unknown_keys(tree)) + len(record.missing_keys(tree))
        return len(wrong), differing, len(tree.keys() - record.fields.keys())

    return min(records, key=distance)


_NESTING = (dict, list, tuple)
_TYPE_PARTS = {
    "type": "",
    "types": "",
    "item_type": "items",
    "key_type": "keys",
    "value_type": "values",
}
"""The attributes of a msgspec type that hold other types, with their places in `Shape.inside`."""
_SCHEMA_PARTS = {
    **dict.fromkeys(["schema", "choices", "steps", "python_schema", "lax_schema"], ""),
    "items_schema": "items",
    "keys_schema": "keys",
    "values_schema": "values",
}
"""The same for the keys of a pydantic schema."""
