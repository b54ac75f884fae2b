"""Ways to an actor, to an entity, and to all of a group."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from datetime import timedelta
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar, overload

from tellwire import _native
from tellwire._errors import AskError, TellError
from tellwire._messages import Kind, kind_of, read_reply
from tellwire._port import wait, wait_blocking

if TYPE_CHECKING:
    from tellwire._node import Node

R = TypeVar("R")
_Operation = Callable[..., Any]
"""What begins something for a port, given a wire name, bytes and what else it needs."""


class Terminated(NamedTuple):
    """The end of an actor that was watched."""

    path: str
    cause: str
    """Such as `stopped`, `crashed` or `unreachable`."""


class GroupChange(NamedTuple):
    """Who has joined a group, or left it."""

    joined: bool
    path: str


class _Target:
    """What refs and groups share: the choice of a format, which is remembered."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._format_index: dict[str, int] = {}

    def _tell(self, tell: Callable[[str, bytes], R], message: object) -> R:
        kind = kind_of(message)
        tried: tuple[int, ...] = (self._format_index.get(kind.name, 0),)
        while True:
            fmt = kind.formats[tried[-1]]
            try:
                return tell(fmt.wire_name, fmt.encode(message))
            except TellError as error:
                if not (tried := self._next_format(kind, tried, error)):
                    raise

    async def _call(self, operation: _Operation, message: object, *arguments: object) -> Any:
        kind = kind_of(message)
        tried: tuple[int, ...] = (self._format_index.get(kind.name, 0),)
        while True:
            fmt = kind.formats[tried[-1]]
            try:
                return await wait(operation, fmt.wire_name, fmt.encode(message), *arguments)
            except (TellError, AskError) as error:
                if not (tried := self._next_format(kind, tried, error)):
                    raise

    def _call_blocking(self, operation: _Operation, message: object, *arguments: object) -> Any:
        self._node._check_may_block()
        kind = kind_of(message)
        tried: tuple[int, ...] = (self._format_index.get(kind.name, 0),)
        while True:
            fmt = kind.formats[tried[-1]]
            try:
                return wait_blocking(operation, fmt.wire_name, fmt.encode(message), *arguments)
            except (TellError, AskError) as error:
                if not (tried := self._next_format(kind, tried, error)):
                    raise

    def _next_format(
        self, kind: Kind, tried: tuple[int, ...], error: TellError | AskError
    ) -> tuple[int, ...]:
        """Add another format to those tried, if that is what the peer wants; else return none."""
        # Before there is a link, nobody knows what the peer takes; then it says so.
        is_unknown = isinstance(error, AskError) and error.reason == "unknown_manifest"
        for index, fmt in enumerate(kind.formats):
            if index not in tried and (is_unknown or fmt.codec in error.formats):
                self._format_index[kind.name] = index
                return (*tried, index)
        return ()


class _SingleTarget(_Target):
    """A way to one actor."""

    _actor: _native.Ref | _native.Entity

    def tell(self, message: object) -> None:
        """Send a message, and never wait; `Full` if there is no room."""
        self._tell(self._actor.tell, message)

    async def send(self, message: object) -> None:
        """Send a message, waiting for room."""
        await self._call(self._actor.send, message)

    def send_blocking(self, message: object) -> None:
        """Do the same without an event loop."""
        self._call_blocking(self._actor.send, message)

    @overload
    async def ask(self, message: object, reply: type[R], *, timeout: float = 5.0) -> R: ...
    @overload
    async def ask(self, message: object, reply: Any = None, *, timeout: float = 5.0) -> Any: ...
    async def ask(self, message: object, reply: Any = None, *, timeout: float = 5.0) -> Any:
        """Send a message and return its reply, which has to be a `reply` if one is given."""
        answer = await self._call(self._actor.ask, message, timedelta(0, timeout))
        return read_reply(answer, reply)

    @overload
    def ask_blocking(self, message: object, reply: type[R], *, timeout: float = 5.0) -> R: ...
    @overload
    def ask_blocking(self, message: object, reply: Any = None, *, timeout: float = 5.0) -> Any: ...
    def ask_blocking(self, message: object, reply: Any = None, *, timeout: float = 5.0) -> Any:
        """Do the same without an event loop."""
        answer = self._call_blocking(self._actor.ask, message, timedelta(0, timeout))
        return read_reply(answer, reply)

    async def watch(self) -> Terminated:
        """Wait for the end of the actor."""
        return Terminated(*await wait(self._actor.watch))


class Ref(_SingleTarget):
    """An actor by its path, on this node or another."""

    def __init__(self, node: Node, native: _native.Ref) -> None:
        super().__init__(node)
        self._actor, self._path = native, native.path

    @property
    def path(self) -> str:
        """The whole path."""
        return self._path

    def __str__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        return f"<Ref {self.path}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ref) and self.path == other.path

    def __hash__(self) -> int:
        return hash(self.path)


class Entity(_SingleTarget):
    """An actor that Rust nodes run for each key, wherever it is at the moment."""

    _actor: _native.Entity

    def __init__(self, node: Node, native: _native.Entity, kind: str, key: str) -> None:
        super().__init__(node)
        self._actor, self.kind, self.key = native, kind, key

    def via(self, host: str) -> Entity:
        """Return the way through a node that runs the kind: clients need it."""
        # That says what is wrong with the address.
        self._node.resolve(f"{host.rstrip('/')}/entity")
        return Entity(self._node, self._actor.via(host), self.kind, self.key)

    def repeat_lost_asks(self) -> Entity:
        """Return the way whose asks go to the next home if the entity is lost before it replies."""
        return Entity(self._node, self._actor.repeat_lost_asks(), self.kind, self.key)

    def __repr__(self) -> str:
        return f"<Entity {self.kind} {self.key}>"


class Group(_Target):
    """All actors under one name, on whatever node."""

    def __init__(self, node: Node, native: _native.Group, name: str) -> None:
        super().__init__(node)
        self._native, self.name = native, name

    def role(self, role: str) -> Group:
        """Return the group of those on nodes with a role."""
        return Group(self._node, self._native.role(role), self.name)

    def repeat_lost_asks(self) -> Group:
        """Return the group whose asks go to another member if the first one goes before it replies."""
        return Group(self._node, self._native.repeat_lost_asks(), self.name)

    def join(self, path: str) -> None:
        """Add an actor of this node."""
        self._native.join(path)

    def leave(self, path: str) -> bool:
        """Remove an actor of this node, which goes on; return whether it was there."""
        return self._native.leave(path)

    def members(self) -> list[str]:
        """Return the paths of those who are there, as far as this node knows."""
        return self._native.members()

    async def when_members(self, count: int) -> list[str]:
        """Wait until there are so many members, and return them."""
        members: list[str] = await wait(lambda port: self._native.when_members(port, count))
        return members

    async def changes(self) -> AsyncIterator[GroupChange]:
        """Yield who comes and goes, and first who is there."""
        changes = self._native.changes()
        while (change := await wait(changes.next)) is not None:
            yield GroupChange(*change)

    def member_for(self, key: str) -> Ref | None:
        """Return the member that a key belongs to: the same one as long as it is there."""
        native = self._native.member_for(key)
        return Ref(self._node, native) if native else None

    def tell_any(self, message: object) -> None:
        """Tell one member, and never wait."""
        self._tell(self._native.tell, message)

    def tell_all(self, message: object) -> int:
        """Tell all members, and return how many there are."""
        return self._tell(self._native.tell_all, message)

    async def send_any(self, message: object) -> None:
        """Tell one member, waiting for room with any of them."""
        await self._call(self._native.send, message)

    @overload
    async def ask_any(self, message: object, reply: type[R], *, timeout: float = 5.0) -> R: ...
    @overload
    async def ask_any(self, message: object, reply: Any = None, *, timeout: float = 5.0) -> Any: ...
    async def ask_any(self, message: object, reply: Any = None, *, timeout: float = 5.0) -> Any:
        """Ask one member; another one, if the first has surely not begun."""
        answer = await self._call(self._native.ask, message, timedelta(0, timeout))
        return read_reply(answer, reply)

    @overload
    def ask_any_blocking(self, message: object, reply: type[R], *, timeout: float = 5.0) -> R: ...
    @overload
    def ask_any_blocking(
        self, message: object, reply: Any = None, *, timeout: float = 5.0
    ) -> Any: ...
    def ask_any_blocking(self, message: object, reply: Any = None, *, timeout: float = 5.0) -> Any:
        """Do the same without an event loop."""
        answer = self._call_blocking(self._native.ask, message, timedelta(0, timeout))
        return read_reply(answer, reply)

    def __repr__(self) -> str:
        return f"<Group {self.name}>"
