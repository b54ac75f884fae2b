"""Reads the values of other versions of a class, and refuses those with a renamed field.

A record that has an unknown field and lacks another field may be the result of a renaming, and the
field would get its default in place of the value. A field is missing only if this program would
write it, and unknown only if no alias or validator reads it.
"""

from __future__ import annotations

import dataclasses
import functools
import json
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any, NamedTuple, Union

import msgspec

from tellwire._errors import MessageError
from tellwire._formats import MODULES, Format, is_pydantic, type_name
from tellwire._parts import groups_of
from tellwire._probes import Key, keys_read_by
from tellwire._shapes import Layout, Record, Shape
from tellwire._trees import Encoded, decode_tree, encode_tree
from tellwire._unset_fields import restore_unset


class _Difference(NamedTuple):
    """The keys in which a stored record differs from its class."""

    record: Record
    unknown: tuple[Any, ...]
    missing: tuple[str, ...]


class Evolution:
    """The removed and the renamed fields of a message class."""

    def __init__(
        self, cls: Any, formats: Iterable[Format], ignore: Iterable[str], aliases: Mapping[str, str]
    ) -> None:
        self._formats = {fmt.wire_name: fmt for fmt in formats}
        self.ignore = [ignore] if isinstance(ignore, str) else list(ignore)
        self._cls, self._aliases = cls, dict(aliases)
        self._key_checks: dict[str, Callable[[Any], object]] = {}
        self._has_changes = False
        # A pydantic model may refer to a class that is defined later.
        is_complete = getattr(cls, "__pydantic_complete__", True)
        self._is_needed = not (is_complete or self.ignore or aliases) or any(
            record.has_defaults or record.aliases or record.ignored
            for record in self.layout.records
        )
        _declared[cls] = self

    @functools.cached_property
    def layout(self) -> Layout:
        """The layout, with the changes that the class and the classes inside it declare."""
        layout = Layout(self._cls)
        self._mark(list(layout.root.nearest_records()))
        for record in layout.records:
            if record.cls is not self._cls and (inner := _declared.get(record.cls)):
                inner._mark([record])
        self._has_changes = any(record.aliases or record.ignored for record in layout.records)
        self._key_checks = _key_checks_for(layout)
        return layout

    def guarded_formats(self) -> tuple[Format, ...]:
        """Return the formats, with decoders that apply the changes and refuse a renamed field."""
        return tuple(self._guard(fmt) if self._is_needed else fmt for fmt in self._formats.values())

    def _guard(self, fmt: Format) -> Format:
        decode = fmt.decode
        check_keys = self._key_checks.get(fmt.codec, _fail)

        def decode_checked(payload: Any) -> Any:
            nonlocal check_keys
            try:
                check_keys(payload)
            except msgspec.DecodeError:
                pass
            else:
                return decode(payload)
            value = self._decode_other_version(fmt, bytes(payload))
            check_keys = self._key_checks.get(fmt.codec, _fail)
            return value

        return fmt._replace(decode=decode_checked)

    def migrate(self, stored: Encoded) -> Encoded:
        """Return a value without its ignored fields, and with the current names of the others."""
        if not self._has_changes:
            return stored
        with suppress(msgspec.DecodeError):
            self._key_checks.get(stored[0].partition(":")[0], _fail)(stored[1])
            return stored
        tree, is_changed = decode_tree(stored), False
        for record, fields in self.layout.walk(tree):
            is_changed |= _apply_changes(record, fields)
        return encode_tree(stored[0], tree) if is_changed else stored

    def unknown_paths(self, stored: Encoded) -> set[str]:
        """Return the paths of a value's unknown fields, or raise if it cannot be decoded."""
        fmt = self._formats[stored[0]]
        with suppress(msgspec.DecodeError):
            self._key_checks.get(fmt.codec, _fail)(stored[1])
            return set()
        paths, stored = self.layout.paths(), self.migrate(stored)
        found = [each for each in self._differences(stored) if each.unknown]
        found = self._confirm(found, fmt, stored, fmt.decode(stored[1])) if found else []
        return {f"{paths[each.record]}{key}" for each in found for key in each.unknown}

    def _mark(self, roots: list[Record]) -> None:
        """Enter the declared changes into the records to which their paths lead."""
        for path in self.ignore:
            key, records = self._resolve(roots, path)
            for record in records:
                record.ignored.add(key)
        for path, name in self._aliases.items():
            key, records = self._resolve(roots, path)
            if not (records := [record for record in records if name in record.fields]):
                text = f"the alias {path!r} leads to {name!r}, which is not a field beside it"
                raise MessageError(f"{type_name(self._cls)}: {text}")
            for record in records:
                record.aliases[key] = name

    def _resolve(self, records: list[Record], path: str) -> tuple[str, list[Record]]:
        """Return the last key of a path, and the records that no longer have this key."""
        *steps, key = path.split(".")
        for step in steps:
            shapes = [record.fields[step] for record in records if step in record.fields]
            records = [inner for shape in shapes for inner in shape.nearest_records()]
            if not records:
                text = f"{step!r} in {path!r} is not a field that contains a class"
                raise MessageError(f"{type_name(self._cls)}: {text}")
        if not (records := [record for record in records if key not in record.fields]):
            text = f"{path!r} is still a field; remove it from `ignore` and `aliases`"
            raise MessageError(f"{type_name(self._cls)}: {text}")
        return key, records

    def _decode_other_version(self, fmt: Format, payload: bytes) -> Any:
        layout = self.layout
        stored = self.migrate((fmt.wire_name, payload))
        value = fmt.decode(stored[1])
        if stored[1] is not payload and fmt.codec != "json" and is_pydantic(self._cls):
            restore_unset(value, payload)
        differences = self._differences(stored)
        if any(each.missing and _class_defaults(each.record.cls) for each in differences):
            _assign_class_defaults(value)
        if found := [each for each in differences if each.unknown and each.missing]:
            for each in self._confirm(found, fmt, stored, value):
                if each.unknown and each.missing:
                    raise MessageError(self._describe(each, layout.paths()[each.record]))
        return value

    def _differences(self, encoded: Encoded) -> list[_Difference]:
        found = {
            _Difference(record, (*record.unknown_keys(fields),), (*record.missing_keys(fields),)): 0
            for record, fields in self.layout.walk(decode_tree(encoded))
            if fields.keys() != record.fields.keys()
        }
        return list(found)

    def _confirm(
        self, found: list[_Difference], fmt: Format, stored: Encoded, value: object
    ) -> list[_Difference]:
        """Remove the keys that a validator reads, and those in which this program differs too."""
        own: set[Key] = set()
        with suppress(MessageError):
            for each in self._differences((fmt.wire_name, fmt.encode(value))):
                own.update((each.record, key) for key in (*each.unknown, *each.missing))
        read: set[Key] = set()
        if is_pydantic(self._cls):
            keys = {(each.record, key): 0 for each in found for key in each.unknown}
            read = keys_read_by(self._cls, self.layout, stored, [k for k in keys if k not in own])
        confirmed, known = [], own | read
        for record, unknown, missing in found:
            missing = tuple(key for key in missing if (record, key) not in own)
            # Each key that a validator reads accounts for one field.
            if len(missing) <= sum((record, key) in read for key in unknown):
                missing = ()
            unknown = tuple(key for key in unknown if (record, key) not in known)
            confirmed.append(_Difference(record, unknown, missing))
        return confirmed

    def _describe(self, difference: _Difference, prefix: str) -> str:
        unknown = [f"{prefix}{key}"[:_MAX_PATH_CHARS] for key in difference.unknown[:_MAX_NAMED]]
        missing = difference.missing[0]
        return (
            f"the value has the unknown field `{unknown[0]}` and lacks `{prefix}{missing}`; "
            f"declare {type_name(self._cls)} with `aliases={json.dumps({unknown[0]: missing})}` if "
            f"the field was renamed, or with `ignore={json.dumps(unknown)}` if it was removed"
        )


def _apply_changes(record: Record, fields: dict[Any, Any]) -> bool:
    """Rename and remove the keys of a stored record, and return whether there were any."""
    former = [key for key in (*record.aliases, *record.ignored) if key in fields]
    for key in dict.fromkeys(former):
        value = fields.pop(key)
        if name := record.aliases.get(key):
            kept = fields.setdefault(name, value)
            if kept is not value and kept != value and key not in record.ignored:
                text = f"this {type_name(record.cls)} has both `{name}` and its alias `{key}`; "
                raise MessageError(text + f"also list `{key}` in `ignore` to keep only `{name}`")
    return bool(former)


def _find_class_defaults(cls: Any) -> dict[str, object]:
    """Return the defaults that msgspec leaves in a dataclass, instead of assigning them."""
    fields = dataclasses.fields(cls) if dataclasses.is_dataclass(cls) else ()
    return {
        field.name: field.default
        for field in fields
        if field.init
        and getattr(cls, field.name, None) is field.default is not msgspec.UNSET
        and not hasattr(field.default, "__get__")
    }


def _assign_class_defaults(value: object) -> None:
    """Complete the dataclasses in a value. The encoder omits a field that only the class has."""
    for group in groups_of(value):
        for name, default in _class_defaults(group.cls).items():
            for record in group.values:
                getattr(record, "__dict__", {}).setdefault(name, default)


def _key_checks_for(layout: Layout) -> dict[str, Callable[[Any], object]]:
    """Return a function per codec that succeeds only if a payload can be decoded as it is.

    The functions skip all values, and take a fraction of the time of a walk through the tree.
    """
    try:
        keys = _keys_type(layout.root, ())
        return {codec: module.Decoder(keys).decode for codec, module in MODULES.items()}
    except (TypeError, ValueError):
        return {}


def _keys_type(shape: Shape, ancestors: tuple[Record, ...]) -> Any:
    if not any(shape.nearest_records()):
        return msgspec.Raw
    members: list[Any] = [None]
    if len(ancestors) == _MAX_CHECKED_DEPTH or any(each in ancestors for each in shape.records):
        return None
    tag_field = _tag_field(shape.records)
    for record in shape.records:
        keys = [key for key in record.fields if key != tag_field]
        types = [_keys_type(record.fields[key], (*ancestors, record)) for key in keys]
        required = _class_defaults(record.cls)
        members.append(
            msgspec.defstruct(
                "Keys",
                [
                    (f"field{number}", each, msgspec.NODEFAULT if key in required else None)
                    for number, (key, each) in enumerate(zip(keys, types, strict=True))
                ],
                kw_only=True,
                rename={f"field{number}": key for number, key in enumerate(keys)},
                tag_field=tag_field,
                tag=record.choices[tag_field][0] if tag_field else None,
                forbid_unknown_fields=True,
            )
        )
    if positions := [at for at in shape.inside if isinstance(at, int)]:
        shapes = [shape.inside.get(at, Shape()) for at in range(max(positions) + 1)]
        members.append(tuple[tuple(_keys_type(each, ancestors) for each in shapes)])  # type: ignore[misc]
    if items := shape.inside.get("items"):
        members.append(list[_keys_type(items, ancestors)])  # type: ignore[misc]
    if (values := shape.inside.get("values")) and not any(shape.part("keys").nearest_records()):
        members.append(dict[Any, _keys_type(values, ancestors)])  # type: ignore[misc]
    return Union[tuple(members)]  # noqa: UP007


def _tag_field(records: list[Record]) -> str | None:
    """Return the key that tells several records apart."""
    keys = records[0].choices if len(records) > 1 else ()
    return next((key for key in keys if all(key in each.choices for each in records)), None)


def _fail(_: object) -> None:
    raise msgspec.DecodeError


_class_defaults: Callable[[Any], dict[str, object]] = functools.cache(_find_class_defaults)
_declared: dict[Any, Evolution] = {}
_MAX_CHECKED_DEPTH = 6
"""The depth of records up to which the key checks look. A deeper value takes the slow path."""
_MAX_NAMED = 8
_MAX_PATH_CHARS = 100
