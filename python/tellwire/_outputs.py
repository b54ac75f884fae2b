"""The outputs of tasks: checks of their declared types, and against their handles."""

from __future__ import annotations

import enum
import typing
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

from tellwire._errors import MessageError, UnexpectedReply
from tellwire._formats import type_name
from tellwire._handles import Types
from tellwire._messages import declared, kind_of_class, members_of
from tellwire._values import Err, Ok, read_reply


def check_promised_type(handle: Types, annotation: Any) -> None:
    """Raise `MessageError` if a handler is declared to return a type that its handle excludes."""
    for member in members_of(annotation) or (annotation,):
        if not _is_exception(member) and not _may_overlap(member, handle.reply):
            raise MessageError(_contradiction(handle, member))


def read_output(handle: Types, answer: Any) -> Any:
    """Decode an output, or raise `UnexpectedReply` if the output contradicts the handle."""
    with suppress(UnexpectedReply):
        return read_reply(answer, handle.reply)
    output = read_reply(answer, None)
    if not _may_be_instance(output, handle.reply):
        raise UnexpectedReply(_contradiction(handle, type(output)))
    return output


def check_output_type(name: str, annotation: Any) -> None:
    """Raise `MessageError` if a task is declared to return a type that cannot be stored."""
    for part in filter(_is_only_a_field, _leaf_types(annotation)):
        text = f"{name} cannot return {type_name(part)}; make it a field of a class, "
        raise MessageError(text + "and declare that class with `@tellwire.message`")


def check_output_is_declared(name: str, annotation: Any) -> None:
    """Raise `MessageError` if a task is declared to return a class that is not a message type."""
    for part in filter(_is_undeclared, _leaf_types(annotation)):
        text = f"{name} cannot return {type_name(part)}; "
        raise MessageError(text + "declare the class with `@tellwire.message`")


def _contradiction(handle: Types, found: Any) -> str:
    return (
        f"the task `{handle.kind}` returns {type_name(found)}, but its handle promises "
        f"{type_name(handle.reply)}; correct the task, or add the type to the handle"
    )


def _is_exception(annotation: Any) -> bool:
    """Return whether a type is that of an exception, which counts as raised if it is returned."""
    return isinstance(annotation, type) and _may_be_subclass(annotation, BaseException)


def _leaf_types(annotation: Any) -> list[Any]:
    """Return the types inside the unions, lists and results of an annotation."""
    is_composite = typing.get_origin(annotation) in (list, Ok, Err)
    parts = typing.get_args(annotation) if is_composite else members_of(annotation)
    return [leaf for part in parts for leaf in _leaf_types(part)] or [annotation]


def _is_only_a_field(annotation: Any) -> bool:
    cls = typing.get_origin(annotation) or annotation
    if not isinstance(cls, type) or kind_of_class(cls):
        return False
    is_other_enum = issubclass(cls, enum.Enum) and not issubclass(cls, (int, str))
    return is_other_enum or issubclass(cls, _ONLY_AS_FIELDS)


def _is_undeclared(annotation: Any) -> bool:
    cls = _class_of(annotation)
    if cls is None or _is_only_a_field(cls) or _is_exception(cls):
        return False
    if issubclass(cls, _BUILT_IN) or (cls.__module__ == "numpy" and cls.__name__ != "ndarray"):
        return False
    # The annotation may be a base class of what the task returns.
    messages = [each for kind in declared() for each in _leaf_types(kind.type)]
    classes = filter(None, map(_class_of, [*_BUILT_IN, *messages]))
    return not any(_may_be_subclass(each, cls) for each in classes)


def _may_overlap(one: Any, other: Any) -> bool:
    """Return whether a value may have two types. The first type is not a union."""
    if members := members_of(other):
        return any(_may_overlap(one, member) for member in members)
    first, second = _class_of(one), _class_of(other)
    if first is None or second is None or (issubclass(first, int) and second is float):
        return True
    return _may_be_subclass(first, second) or _may_be_subclass(second, first)


def _may_be_instance(value: Any, annotation: Any) -> bool:
    if members := members_of(annotation):
        return any(_may_be_instance(value, member) for member in members)
    origin, arguments = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Literal:
        return value in arguments
    cls = _class_of(annotation)
    if cls is None or (isinstance(value, int) and cls is float):
        return True
    if origin in (list, Ok, Err) and arguments and isinstance(value, cls):
        parts: Any = value if origin is list else vars(value).values()
        return all(_may_be_instance(part, arguments[0]) for part in parts)
    return _may_be_subclass(type(value), cls)


def _class_of(annotation: Any) -> type | None:
    """Return the class that an annotation requires, or `None` if that is unknown."""
    origin = typing.get_origin(annotation) or annotation
    if origin is typing.Annotated:
        return _class_of(typing.get_args(annotation)[0])
    is_known = isinstance(origin, type) and origin is not Any and not members_of(annotation)
    return origin if is_known else None


def _may_be_subclass(cls: type, base: type) -> bool:
    try:
        return issubclass(cls, base)
    except TypeError:
        return True  # Most protocols cannot be checked.


_BUILT_IN = (int, float, str, type(None), list, Ok, Err)
"""The classes other than messages that a task may return."""
_ONLY_AS_FIELDS = (Mapping, tuple, set, frozenset, bytes, date, time, timedelta, Decimal, UUID)
