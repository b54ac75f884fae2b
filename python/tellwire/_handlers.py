"""Handlers: finding the functions of an actor, and reading their signatures."""

from __future__ import annotations

import functools
import inspect
import sys
import typing
from collections import abc
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

from tellwire._errors import MessageError
from tellwire._messages import Kind, kinds_of, without_alias

F = TypeVar("F", bound=Callable[..., Any])


class Handler(NamedTuple):
    """A handler function, and what its signature declares."""

    function: Callable[..., Any]
    """For an `async def` handler, a call returns an awaitable, even if the handler uses `yield`."""
    is_async: bool
    kinds: list[Kind]
    wants_context: bool
    reply_type: Any
    """The declared type of a single reply or item, or `None`."""
    state_type: Any
    """The declared type of an entity's state, or `None`."""


class Shape(NamedTuple):
    """The parameters that a handler must have."""

    context_type: type
    is_batch: bool = False
    has_state: bool = False


def on(method: F) -> F:
    """Mark a method as a message handler, for an object passed to `Node.spawn`.

    The annotation of the first parameter after `self` selects the accepted message types. The
    marked methods of an object must be all `def` or all `async def`. If two methods accept a
    message, the method whose types are a strict subset of the other's handles it. Any other overlap
    raises `MessageError`.
    """
    method.__dict__["_tellwire_on"] = True
    return method


def functions_of(handler: Any) -> list[Callable[..., Any]]:
    """Return the handler functions: `handler` itself, or the object's marked methods."""
    if inspect.isroutine(handler) or isinstance(handler, functools.partial):
        return [handler]
    if isinstance(handler, type):
        raise MessageError(
            f"{handler.__name__} is a class; pass an instance, such as `{handler.__name__}()`"
        )
    names = (name for name in dir(type(handler)) if not name.startswith("__"))
    methods = [getattr(handler, name) for name in names if _is_marked(getattr(type(handler), name))]
    if methods:
        # A method may have several names.
        return [method for index, method in enumerate(methods) if method not in methods[:index]]
    if callable(handler):
        return [handler.__call__]
    raise MessageError(f"{handler!r} has no handlers; mark handler methods with `@tellwire.on`")


def choose_handlers(owner: str, handlers: list[Handler]) -> list[tuple[Kind, Handler]]:
    """Return each message type with its handler.

    A handler wins against those that take its types and more. Raise `MessageError` if several
    handlers remain.
    """
    candidates: dict[str, list[_Candidate]] = {}
    for handler in handlers:
        kinds = {kind.name: kind for kind in handler.kinds}
        for name, kind in kinds.items():
            candidates.setdefault(name, []).append(_Candidate(kind, handler, frozenset(kinds)))
    chosen = []
    for name, rivals in candidates.items():
        best = [one for one in rivals if not any(other.names < one.names for other in rivals)]
        if len(best) > 1:
            text = f"{owner} has several handlers for `{name}`; "
            raise MessageError(text + "remove the type from all but one of the methods")
        chosen.append((best[0].kind, best[0].handler))
    return chosen


class _Candidate(NamedTuple):
    kind: Kind
    handler: Handler
    names: frozenset[str]
    """The manifests of all messages that the handler takes."""


def caller_locals() -> dict[str, Any]:
    """Return the local variables of the caller's caller, for resolving string annotations."""
    return sys._getframe(2).f_locals


def _is_marked(attribute: object) -> bool:
    return getattr(attribute, "_tellwire_on", False) is True


def inspect_handler(
    function: Callable[..., Any], shape: Shape, local_names: dict[str, Any]
) -> Handler:
    """Read the signature of a handler, and raise `MessageError` if the signature is invalid."""
    inner = function
    while isinstance(inner, functools.partial):
        inner = inner.func
    name = getattr(inner, "__name__", repr(inner))
    try:
        hints = typing.get_type_hints(getattr(inner, "__func__", inner), localns=local_names)
        hints = {parameter: without_alias(hint) for parameter, hint in hints.items()}
    except NameError as error:
        raise MessageError(f"{name}: {error}") from error
    # Check the outermost signature, because a decorator may supply the remaining arguments.
    outer = inspect.signature(function, follow_wrapped=False).parameters
    if "cx" in outer and outer["cx"].default is inspect.Parameter.empty:
        hints.setdefault("cx", shape.context_type)
    annotations = [hints.get(parameter) for parameter in inspect.signature(function).parameters]
    annotations += [None] * 3
    state_type = annotations.pop(0) if shape.has_state else None
    if annotations[0] is None or (shape.has_state and state_type is None):
        example = f"def {name}({'state: Cart, ' if shape.has_state else ''}message: Text)"
        raise MessageError(f"{name} must annotate the message parameter, as in `{example}`")
    kinds = kinds_of(_message_type(name, annotations[0], shape.is_batch))
    wants_context = annotations[1] is shape.context_type
    for extra in list(outer.values())[1 + shape.has_state + wants_context :]:
        if extra.default is extra.empty and extra.kind not in _VARIADIC:
            text = f"{name} has an unexpected parameter `{extra.name}`; "
            text += f"only a `tellwire.{shape.context_type.__name__}` may follow the message"
            raise MessageError(text)
    if wants_context and shape.is_batch:
        raise MessageError(f"batch handler {name} cannot take a `Context`")
    if inspect.isasyncgenfunction(function):
        function = _awaitable(function)
    reply_type = _reply_type(hints.get("return"), shape.is_batch)
    is_async = inspect.iscoroutinefunction(function)
    return Handler(function, is_async, kinds, wants_context, reply_type, state_type)


def _message_type(name: str, annotation: Any, is_batch: bool) -> Any:
    is_list = typing.get_origin(annotation) is list
    if is_batch and not is_list:
        raise MessageError(
            f"batch handler {name} must take a list, as in `def {name}(messages: list[Text])`"
        )
    if is_list and not is_batch:
        raise MessageError(f"{name} takes a list, which requires the `batch` option")
    return typing.get_args(annotation)[0] if is_batch else annotation


def _reply_type(annotation: Any, is_batch: bool) -> Any:
    if is_batch or typing.get_origin(annotation) in _ITERATORS:
        return next(iter(typing.get_args(annotation)), None)
    return annotation


def _awaitable(function: Callable[..., Any]) -> Callable[..., Any]:
    async def call(*arguments: object) -> Any:
        return function(*arguments)

    return call


_VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
_ITERATORS = (
    abc.Iterator,
    abc.Iterable,
    abc.Generator,
    abc.AsyncIterator,
    abc.AsyncIterable,
    abc.AsyncGenerator,
)
