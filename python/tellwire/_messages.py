"""The message registry, which maps Python classes to manifests and codecs."""

from __future__ import annotations

import dataclasses
import inspect
import sys
import types
import typing
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, TypeVar, Union, cast

import msgspec

from tellwire._errors import MessageError
from tellwire._evolution import Evolution
from tellwire._formats import Format, formats_of, is_pydantic, type_name

if sys.version_info >= (3, 14):
    import annotationlib

if typing.TYPE_CHECKING:
    from typing_extensions import dataclass_transform
else:

    def dataclass_transform() -> Callable[[Any], Any]:
        """Do nothing. Only type checkers use the real decorator, and Python 3.10 lacks it."""
        return lambda decorated: decorated


T = TypeVar("T")


class Kind(NamedTuple):
    """A declared message type: the manifest, schema hash, Python type and supported formats."""

    name: str
    schema: int | None
    type: Any
    formats: tuple[Format, ...]
    evolution: Evolution


@dataclass_transform()
def message(
    name: str,
    *,
    schema: int | None = None,
    ignore: Iterable[str] = (),
    aliases: Mapping[str, str] | None = None,
) -> Callable[[T], T]:
    """Return a class decorator that declares a message type.

    A plain class is converted to a dataclass. Dataclasses, `msgspec.Struct`s, attrs classes and
    pydantic models are used as they are. A union of tagged Structs corresponds to a Rust enum, and
    is declared with `message("a.v1.Shape")(Circle | Square)`.

    Messages are encoded as MessagePack or JSON; a type with `bytes` or arrays supports only
    MessagePack. Declare messages before starting the node. A class may be declared again under the
    same class name, as happens when a notebook cell is rerun.

    A value that has an unknown field and also lacks a field is refused, because a renamed field
    would lose its value. Declare such a change in `ignore` or `aliases`.

    Args:
        name: The manifest, which identifies the type on the wire, such as `shop.v1.AddItem`.
        schema: An optional schema hash, to be compared with the peer's hash for the manifest.
        ignore: The paths of removed fields, such as `["coupon", "lines.discount"]`. The next change
            to a state or row deletes these fields.
        aliases: The former paths of renamed fields, each with the field's current name, such as
            `{"cents": "balance", "lines.qty": "count"}`.

    Raises:
        MessageError: `name` is not a string or belongs to a different class, a field has an
            unsupported type, a plain class defines `__init__` but has no annotated fields, or a
            path in `ignore` or `aliases` does not fit the class.
    """
    return _decorator(name, schema, ignore, aliases or {}, sys._getframe(1).f_locals)


def model(
    name: str,
    *,
    schema: int | None = None,
    ignore: Iterable[str] = (),
    aliases: Mapping[str, str] | None = None,
) -> Callable[[T], T]:
    """Return a class decorator like `message`, for a class that defines its own constructor.

    Type checkers treat a class under `message` as a dataclass, and may then reject a valid pydantic
    model. At run time, the two decorators are the same.
    """
    return _decorator(name, schema, ignore, aliases or {}, sys._getframe(1).f_locals)


def _decorator(
    name: str,
    schema: int | None,
    ignore: Iterable[str],
    aliases: Mapping[str, str],
    local_names: dict[str, Any],
) -> Callable[[T], T]:
    if not isinstance(name, str):
        raise MessageError(
            'a message requires a name, as in `@tellwire.message("shop.v1.AddItem")`'
        )

    def declare(cls: T) -> T:
        prepared = _prepare_class(cls, local_names)
        formats = formats_of(name, prepared)
        evolution = Evolution(prepared, formats, ignore, aliases)
        kind = Kind(name, schema, prepared, evolution.guarded_formats(), evolution)
        existing = _by_name.get(name)
        if existing and type_name(existing.type) != type_name(prepared):
            text = f"`{name}` is already declared as {type_name(existing.type)}; "
            text += f"use another name for {type_name(prepared)}"
            raise MessageError(text)
        _by_name[name] = kind
        for member in {prepared, *members_of(prepared)}:
            _by_type[member] = kind
        _by_wire_name.update({fmt.wire_name: (kind, fmt) for fmt in kind.formats})
        return cast("T", prepared)

    return declare


def kind_of(value: object) -> Kind:
    """Return the message type of `value`, or raise `MessageError` if the type is undeclared."""
    kind = _by_type.get(type(value))
    if kind is None:
        if isinstance(value, type):
            raise MessageError(
                f"{type_name(value)} is a class; send an instance: `{type_name(value)}(…)`"
            )
        raise MessageError(_describe_undeclared(type(value)))
    return kind


def kind_of_value(value: object) -> Kind | None:
    """Return the message type of `value`, or `None` if the type is undeclared."""
    return _by_type.get(type(value))


def kinds_of(annotation: Any) -> list[Kind]:
    """Return the message types in an annotation, or raise `MessageError` if any is undeclared."""
    annotation = without_alias(annotation)
    if annotation in _by_type:
        return [_by_type[annotation]]
    members = members_of(annotation)
    if not members:
        raise MessageError(_describe_undeclared(annotation))
    return [kind for member in members for kind in kinds_of(member)]


def declared(types: Iterable[Any] | None = None) -> list[Kind]:
    """Return the message types for `types`, or all declared message types if `types` is `None`."""
    if types is None:
        return list(_by_name.values())
    return [kind for annotation in types for kind in kinds_of(annotation)]


def format_named(wire_name: str) -> tuple[Kind, Format] | None:
    """Return the message type and the format with this wire name, if declared."""
    return _by_wire_name.get(wire_name)


def kind_of_class(annotation: Any) -> Kind | None:
    """Return the message type of a class or a declared union, or `None` if it is undeclared."""
    return _by_type.get(annotation)


def _describe_undeclared(annotation: Any) -> str:
    name = type_name(annotation)
    if getattr(annotation, "__module__", None) == "builtins":
        return f"{name} is not a message type; wrap the value in a class (a struct in Rust)"
    text = f'{name} is not a message type; declare it with `@tellwire.message("name.v1.{name}")`'
    return text if isinstance(annotation, type) else f"{annotation!r} is not a message type"


def members_of(annotation: Any) -> tuple[Any, ...]:
    """Return the members of a union, or `()` for any other annotation."""
    annotation = without_alias(annotation)
    return (
        typing.get_args(annotation)
        if typing.get_origin(annotation) in (Union, types.UnionType)
        else ()
    )


def without_alias(annotation: Any) -> Any:
    """Return the value of an alias from a `type` statement, or any other annotation as it is."""
    while type(annotation).__name__ == "TypeAliasType":
        annotation = annotation.__value__
    return annotation


def _prepare_class(cls: Any, local_names: dict[str, Any]) -> Any:
    """Resolve string annotations using `local_names`, and convert a plain class to a dataclass."""
    if not isinstance(cls, type) or is_pydantic(cls):
        return cls
    try:
        declared_hints = _annotations_of(cls)
        hints = typing.get_type_hints(
            cls, localns={**local_names, cls.__name__: cls}, include_extras=True
        )
    except NameError:
        declared_hints, hints = {}, {}
    if declared_hints:
        cls.__annotations__ = {name: hints.get(name, hint) for name, hint in declared_hints.items()}
    has_own_fields = issubclass(cls, msgspec.Struct) or hasattr(cls, "__attrs_attrs__")
    if has_own_fields or "__dataclass_fields__" in cls.__dict__:
        return cls
    has_init = "__init__" in cls.__dict__
    cls = dataclasses.dataclass(cls)
    if has_init and not dataclasses.fields(cls):
        raise MessageError(
            f"{type_name(cls)} has no fields; add annotated fields, such as `x: int`"
        )
    return cls


def _annotations_of(cls: type) -> dict[str, Any]:
    """Return the annotations of a class, which may name the class before that name is bound."""
    if sys.version_info >= (3, 14):
        try:
            return inspect.get_annotations(cls)
        except NameError:
            references = annotationlib.Format.FORWARDREF
            cls.__annotations__ = annotationlib.get_annotations(cls, format=references)
    return inspect.get_annotations(cls)


_by_name: dict[str, Kind] = {}
_by_type: dict[Any, Kind] = {}
_by_wire_name: dict[str, tuple[Kind, Format]] = {}
MESSAGE_CLASSES = _by_type.keys()
"""A live view of the declared classes, for code that cannot afford a function call."""
