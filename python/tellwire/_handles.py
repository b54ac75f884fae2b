"""Handles: the names of kinds together with their types, which type checkers can check."""

from __future__ import annotations

import functools
import inspect
import types
import typing
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import (
    TYPE_CHECKING,
    Any,
    Generic,
    NamedTuple,
    ParamSpec,
    Protocol,
    TypeVar,
    overload,
)

from tellwire._limits import Limit, LimitFunction

if TYPE_CHECKING:
    import typing_extensions

    # With defaults, a plain `Entity` remains a complete annotation.
    S = typing_extensions.TypeVar("S", default=Any)
    M = typing_extensions.TypeVar("M", default=Any)
    R = typing_extensions.TypeVar("R", default=Any)
else:
    S, M, R = TypeVar("S"), TypeVar("M"), TypeVar("R")

A = TypeVar("A")
B = TypeVar("B")
C = TypeVar("C")
T = TypeVar("T")
P = ParamSpec("P")
A_contra = TypeVar("A_contra", contravariant=True)
B_contra = TypeVar("B_contra", contravariant=True)
T_co = TypeVar("T_co", covariant=True)


class Types(NamedTuple):
    """What a handle says about its kind. An unknown type is `None`."""

    kind: str
    is_task: bool = False
    state: Any = None
    message: Any = None
    reply: Any = None
    limit: LimitFunction | None = None


class EntityType(Generic[S, M, R]):
    """A handle for a kind of entities, with its state, its messages and its reply.

    `Node.entities` makes the function that it decorates such a handle. To use a kind without
    importing its handler, declare the handle next to the messages, and pass it to `Node.entities`
    in place of the name:

        ORDER = tellwire.EntityType[Order, Pay | Cancel, Result[None, str]]("order")

    Type checkers then check the calls of `node.entity(ORDER, key)`. A kind may have several
    handles, each for the messages that share a type of reply.
    """

    def __init__(self, kind: str) -> None:
        self.kind = kind

    @functools.cached_property
    def _types(self) -> Types:
        return Types(self.kind, False, *_arguments_of(self))

    def __repr__(self) -> str:
        return f"<EntityType {self.kind}>"


class TaskType(Generic[M, R]):
    """A handle for a kind of tasks, with its input and its output.

    `Node.task` makes the function that it decorates such a handle. To start tasks without importing
    their handler, declare the handle next to the messages, and pass it to `Node.task` in place of
    the name:

        CHARGE = tellwire.TaskType[Pay, bool]("charge")

    `limit` returns the `Limit` for an input, or `None` to exempt the input. Declare a kind's limit
    either here or in `Node.task`.
    """

    _limit: LimitFunction | None = None

    def __init__(self, kind: str, *, limit: Callable[[M], Limit | None] | None = None) -> None:
        self.kind, self._limit = kind, limit

    @functools.cached_property
    def _types(self) -> Types:
        return Types(self.kind, True, None, *_arguments_of(self))._replace(limit=self._limit)

    def __repr__(self) -> str:
        return f"<TaskType {self.kind}>"


if TYPE_CHECKING:
    # At run time, a decorated function is a function with the attributes of a handle.

    @typing.type_check_only
    class EntityFunction(EntityType[A, B, C], Generic[A, B, C, P, T]):
        """The handler of a kind of entities, which is also the kind's handle."""

        __name__: str

        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
            """Call the handler directly."""

    @typing.type_check_only
    class TaskFunction(TaskType[B, C], Generic[B, C, P, T]):
        """The handler of a kind of tasks, which is also the kind's handle."""

        __name__: str

        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T:
            """Call the handler directly."""

    # A handler must match both overloads of its protocol. The first overload captures the types of
    # the kind. The second overload captures the whole signature, including the parameter names. A
    # callable object has no `__name__`, matches neither protocol, and therefore keeps its class.

    @typing.type_check_only
    class EntityHandler(Protocol[A_contra, B_contra, P, T_co]):
        __name__: str

        @overload
        def __call__(
            self, state: A_contra, message: B_contra, /, *args: Any, **kwargs: Any
        ) -> T_co: ...
        @overload
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T_co: ...

    @typing.type_check_only
    class TaskHandler(Protocol[B_contra, P, T_co]):
        __name__: str

        @overload
        def __call__(self, input: B_contra, /, *args: Any, **kwargs: Any) -> T_co: ...
        @overload
        def __call__(self, *args: P.args, **kwargs: P.kwargs) -> T_co: ...


# The results contain no `Any`, with which mypy would type `outcome(handle)` as `Any`.
class EntityDecorator(Protocol):
    """The result of `Node.entities`."""

    @overload
    def __call__(
        self, handler: EntityHandler[A, B, P, Coroutine[Any, Any, C]], /
    ) -> EntityFunction[A, B, C, P, Coroutine[object, None, C]]: ...
    @overload
    def __call__(self, handler: EntityHandler[A, B, P, C], /) -> EntityFunction[A, B, C, P, C]: ...
    @overload
    def __call__(self, handler: T, /) -> T: ...


class TaskDecorator(Protocol):
    """The result of `Node.task`."""

    @overload
    def __call__(
        self, handler: TaskHandler[B, P, Coroutine[Any, Any, C]], /
    ) -> TaskFunction[B, C, P, Coroutine[object, None, C]]: ...
    @overload
    def __call__(self, handler: TaskHandler[B, P, C], /) -> TaskFunction[B, C, P, C]: ...
    @overload
    def __call__(self, handler: T, /) -> T: ...


def as_handle(handler: Any, kind: Types) -> Any:
    """Make a function or a callable object a handle, and return any other handler as it is.

    A function that is already the handle of another kind is copied.
    """
    kind = kind._replace(reply=known_type(kind.reply))
    if inspect.isfunction(handler) and not hasattr(handler, "_types"):
        copy: Any = handler
    elif inspect.isfunction(handler):
        code, closure = handler.__code__, handler.__closure__
        copy = types.FunctionType(code, handler.__globals__, None, handler.__defaults__, closure)
        copy.__kwdefaults__ = handler.__kwdefaults__
        functools.update_wrapper(copy, handler)
    elif inspect.ismethod(handler) or isinstance(handler, functools.partial):
        copy = functools.partial(handler)
    else:
        if callable(handler) and not hasattr(handler, "_types"):
            with suppress(AttributeError):
                handler._types = kind
        return handler
    copy.kind, copy._types = kind.kind, kind
    return copy


def entity_types(kind: object) -> Types:
    """Return what a name or a handle says about a kind of entities."""
    return _types_of(kind, is_task=False)


def task_types(kind: object) -> Types:
    """Return what a name or a handle says about a kind of tasks."""
    return _types_of(kind, is_task=True)


def handle_types(value: object) -> Types | None:
    """Return what a handle says about its kind, or `None` for any other value."""
    found = getattr(value, "_types", None)
    return found if isinstance(found, Types) else None


def split_reply_type(annotation: Any) -> tuple[Any, Any]:
    """Return the type that a caller has named, and the reply type of a handle in its place."""
    found = handle_types(annotation)
    return (annotation, None) if found is None else (None, found.reply)


def known_type(annotation: Any) -> Any:
    """Return an annotation, or `None` if it is quoted or does not restrict the value."""
    is_open = annotation in (Any, object) or isinstance(annotation, (TypeVar, typing.ForwardRef))
    return None if is_open else annotation


def _types_of(kind: object, *, is_task: bool) -> Types:
    if isinstance(kind, str):
        return Types(kind, is_task)
    found = getattr(kind, "_types", None)
    if not isinstance(found, Types):
        text = 'entities require a kind, as in `@node.entities("cart")`, and so do tasks; '
        raise TypeError(text + f"expected a name or a handle, not {type(kind).__name__}")
    if found.is_task != is_task:
        actual, wanted = ("entities", "tasks") if is_task else ("tasks", "entities")
        raise TypeError(f"`{found.kind}` is a kind of {actual}, not of {wanted}")
    return found


def _arguments_of(handle: object) -> list[Any]:
    return list(map(known_type, typing.get_args(getattr(handle, "__orig_class__", None))))
