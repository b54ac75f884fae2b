"""References to actors and groups."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator
from datetime import timedelta
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar, overload

from tellwire import _native
from tellwire._decode_errors import without_values
from tellwire._errors import AskError, MessageError, TellError, UnexpectedReply, make
from tellwire._formats import Format
from tellwire._gate import check_attempt
from tellwire._handles import M
from tellwire._handles import R as Reply
from tellwire._messages import Kind, kind_of, kind_of_value
from tellwire._port import wait, wait_blocking
from tellwire._subscriptions import Decoder, Gap, Subscription
from tellwire._times import time_limit
from tellwire._values import read_declared, read_reply

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from tellwire._node import Node

R = TypeVar("R")
_Operation = Callable[..., Any]
"""A native method that takes a port, a wire name, a payload and any further arguments."""


class Terminated(NamedTuple):
    """The notification that a watched actor has terminated."""

    path: str
    cause: str
    """The cause of the termination, such as `stopped`, `crashed` or `unreachable`."""


class GroupChange(NamedTuple):
    """The notification that the actor at `path` has joined or left a group."""

    joined: bool
    path: str


class _Target(Generic[M]):
    """The base class of references and groups, which selects and caches the message format."""

    def __init__(self, node: Node, ask_stream: _Operation) -> None:
        self._node, self._ask_stream = node, ask_stream
        self._format_index: dict[str, int] = {}

    @overload
    def ask_stream(
        self, message: M, item: TypeForm[R], *, timeout: float | None = 5.0
    ) -> AsyncGenerator[R, None]: ...
    @overload
    def ask_stream(
        self, message: M, item: Any = None, *, timeout: float | None = 5.0
    ) -> AsyncGenerator[Any, None]: ...
    async def ask_stream(
        self, message: M, item: Any = None, *, timeout: float | None = 5.0
    ) -> AsyncGenerator[Any, None]:
        """Send a message, and yield the items with which the actor replies.

        The message is sent when the iteration starts. Leaving the loop, or cancelling its task,
        cancels the stream and stops the actor's generator. For a group, an open stream counts as
        load on its member.

        Args:
            message: An instance of a declared message class.
            item: The expected type of the items, as for the reply of `Ref.ask`.
            timeout: The time, in seconds, to wait until the actor starts to handle the message, or
                `None` for no limit. There is no timeout between two items.

        Raises:
            ActorFailed: The actor's generator raised an exception.
            StreamLost: The actor or its node stopped before the end of the stream.
            AskError: The stream could not be opened, as described in `Ref.ask`.
        """
        try:
            stream = await self._call(self._ask_stream, message, self._ask_limit(timeout))
        except UnexpectedReply:
            raise UnexpectedReply(_NOT_A_STREAM) from None
        try:
            while answers := await wait(stream.next):
                for answer in answers:
                    yield read_reply(answer, item)
        finally:
            stream.close()

    @overload
    def ask_stream_blocking(
        self, message: M, item: TypeForm[R], *, timeout: float | None = 5.0
    ) -> Generator[R, None, None]: ...
    @overload
    def ask_stream_blocking(
        self, message: M, item: Any = None, *, timeout: float | None = 5.0
    ) -> Generator[Any, None, None]: ...
    def ask_stream_blocking(
        self, message: M, item: Any = None, *, timeout: float | None = 5.0
    ) -> Generator[Any, None, None]:
        """Yield the items of a streamed reply like `ask_stream`, but block the calling thread.

        In addition to the errors of `ask_stream`, the method raises `RuntimeError` if called on the
        node's event loop.
        """
        try:
            stream = self._call_blocking(self._ask_stream, message, self._ask_limit(timeout))
        except UnexpectedReply:
            raise UnexpectedReply(_NOT_A_STREAM) from None
        try:
            while answers := wait_blocking(stream.next):
                for answer in answers:
                    yield read_reply(answer, item)
        finally:
            stream.close()

    def _ask_limit(self, timeout: float | None) -> timedelta:
        """Return the time limit of an ask, or raise if the target could never answer."""
        check_attempt()
        if self._is_caller():
            raise make("AskError", _SELF_ASK, "self_ask", False, [])
        return time_limit(timeout)

    def _is_caller(self) -> bool:
        return False

    def _tell(self, tell: Callable[[str, bytes], R], message: object) -> R:
        kind = _checked_kind(message)
        tried: tuple[int, ...] = (self._format_index.get(kind.name, 0),)
        while True:
            fmt = kind.formats[tried[-1]]
            try:
                return tell(fmt.wire_name, fmt.encode(message))
            except TellError as error:
                if not (tried := self._next_format(kind, tried, error)):
                    raise

    async def _call(self, operation: _Operation, message: object, *arguments: object) -> Any:
        kind = _checked_kind(message)
        tried: tuple[int, ...] = (self._format_index.get(kind.name, 0),)
        while True:
            fmt = kind.formats[tried[-1]]
            try:
                return await wait(operation, fmt.wire_name, fmt.encode(message), *arguments)
            except (TellError, AskError) as error:
                if not (tried := self._next_format(kind, tried, error)):
                    _name_wrong_field(error, fmt, message)
                    raise

    def _call_blocking(self, operation: _Operation, message: object, *arguments: object) -> Any:
        self._node._check_may_block()
        kind = _checked_kind(message)
        tried: tuple[int, ...] = (self._format_index.get(kind.name, 0),)
        while True:
            fmt = kind.formats[tried[-1]]
            try:
                return wait_blocking(operation, fmt.wire_name, fmt.encode(message), *arguments)
            except (TellError, AskError) as error:
                if not (tried := self._next_format(kind, tried, error)):
                    _name_wrong_field(error, fmt, message)
                    raise

    def _next_format(
        self, kind: Kind, tried: tuple[int, ...], error: TellError | AskError
    ) -> tuple[int, ...]:
        """Return `tried` plus the index of the next format to try, or `()` if no retry can help."""
        # Until a link exists, the peer's formats are unknown, and an ask in the wrong format fails
        # with `unknown_manifest`. Afterwards, the error lists the formats that the peer accepts.
        is_unknown = isinstance(error, AskError) and error.reason == "unknown_manifest"
        for index, fmt in enumerate(kind.formats):
            if index not in tried and (is_unknown or fmt.codec in error.formats):
                self._format_index[kind.name] = index
                return (*tried, index)
        return ()


class SingleTarget(_Target[M], Generic[M, Reply]):
    """The base class of references to a single actor or entity."""

    _actor: _native.Ref | _native.Entity
    _reply_type: Any = None
    """The type of a reply for which the caller names none."""

    def tell(self, message: M) -> None:
        """Queue a message without waiting.

        Delivery is at most once. A message that is queued but cannot be delivered becomes a dead
        letter.

        Raises:
            Full: The outgoing queue is full.
            TellError: The message could not be queued for another reason, such as `NoHost`.
            MessageError: `message` is not an instance of a declared message class.
        """
        self._tell(self._actor.tell, message)

    async def send(self, message: M) -> None:
        """Queue a message like `tell`, but wait for capacity instead of raising `Full`.

        While there is capacity, the call yields to other tasks only every few milliseconds.

        Raises:
            TellError: The message could not be queued.
            MessageError: `message` is not an instance of a declared message class.
        """
        await self._call(self._actor.send, message)

    def send_blocking(self, message: M) -> None:
        """Queue a message like `send`, but block the calling thread.

        In addition to the errors of `send`, the method raises `RuntimeError` if called on the
        node's event loop.
        """
        self._call_blocking(self._actor.send, message)

    @overload
    async def ask(self, message: M, *, timeout: float | None = 5.0) -> Reply: ...
    @overload
    async def ask(self, message: M, reply: TypeForm[R], *, timeout: float | None = 5.0) -> R: ...
    @overload
    async def ask(self, message: M, reply: Any, *, timeout: float | None = 5.0) -> Any: ...
    async def ask(self, message: M, reply: Any = None, *, timeout: float | None = 5.0) -> Any:
        """Send a message, and return the reply.

        Cancelling the call removes the message from the actor's queue.

        Args:
            message: An instance of a declared message class.
            reply: The expected reply type, such as `Text`, `list[Text]` or `Text | None`. By
                default, it is that of the entity's handle, or else any declared message or
                primitive value.
            timeout: The time, in seconds, to wait for the reply, or `None` for no limit.

        Raises:
            AskTimeout: No reply arrived in time.
            ActorFailed: The actor reported a failure.
            UnexpectedReply: The reply does not match `reply`, or cannot be decoded.
            AskError: The ask failed for another reason; see `reason` and `may_have_run`.
            MessageError: `message` is not an instance of a declared message class.
        """
        answer = await self._call(self._actor.ask, message, self._ask_limit(timeout))
        return read_declared(answer, reply, self._reply_type)

    @overload
    def ask_blocking(self, message: M, *, timeout: float | None = 5.0) -> Reply: ...
    @overload
    def ask_blocking(self, message: M, reply: TypeForm[R], *, timeout: float | None = 5.0) -> R: ...
    @overload
    def ask_blocking(self, message: M, reply: Any, *, timeout: float | None = 5.0) -> Any: ...
    def ask_blocking(self, message: M, reply: Any = None, *, timeout: float | None = 5.0) -> Any:
        """Send a message and return the reply like `ask`, but block the calling thread.

        In addition to the errors of `ask`, the method raises `RuntimeError` if called on the node's
        event loop.
        """
        answer = self._call_blocking(self._actor.ask, message, self._ask_limit(timeout))
        return read_declared(answer, reply, self._reply_type)

    async def watch(self) -> Terminated:
        """Wait until the actor terminates, and return the notification.

        Raises:
            Error: The watch could not be started, or this node stopped first.
        """
        return Terminated(*await wait(self._actor.watch))


class Ref(SingleTarget[object, Any]):
    """A reference to a local or remote actor, returned by `Node.resolve`.

    References with the same path are equal, and `str(ref)` returns the path.
    """

    def __init__(self, node: Node, native: _native.Ref) -> None:
        super().__init__(node, native.ask_stream)
        self._actor, self._path = native, native.path
        self._local_path = self._path.removeprefix(node._native.address if node._native else "")

    def _is_caller(self) -> bool:
        actor = self._node._actors.get(self._local_path)
        return actor is not None and actor.is_waiting_for_caller()

    @property
    def path(self) -> str:
        """The actor's full path, including the node's address."""
        return self._path

    def __str__(self) -> str:
        return self.path

    def __repr__(self) -> str:
        return f"<Ref {self.path}>"

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Ref) and self.path == other.path

    def __hash__(self) -> int:
        return hash(self.path)


class Group(_Target[object]):
    """A handle to a named set of actors on any nodes of the cluster, returned by `Node.group`.

    The sending methods raise `MessageError` if the message is not an instance of a declared message
    class.
    """

    def __init__(self, node: Node, native: _native.Group, name: str) -> None:
        super().__init__(node, native.ask_stream)
        self._native, self.name = native, name

    def role(self, role: str) -> Group:
        """Return a handle restricted to the members on nodes with the given role."""
        return Group(self._node, self._native.role(role), self.name)

    def repeat_lost_asks(self) -> Group:
        """Return a handle that retries an ask at another member if a member is lost.

        Use this option only for idempotent messages, because the lost member may already have
        processed the message.
        """
        return Group(self._node, self._native.repeat_lost_asks(), self.name)

    def join(self, path: str) -> None:
        """Add the local actor at `path` to the group.

        Raises:
            Error: The actor cannot join, for example because no actor is registered at `path`.
        """
        self._native.join(path)

    def leave(self, path: str) -> bool:
        """Remove the local actor at `path` from the group, without stopping the actor.

        Return whether the actor was a member.

        Raises:
            ResolveError: `path` is invalid.
        """
        return self._native.leave(path)

    def members(self) -> list[str]:
        """Return the paths of the members currently known to this node."""
        return self._native.members()

    async def when_members(self, count: int) -> list[str]:
        """Wait until the group has at least `count` members, and return their paths.

        The method has no timeout.

        Raises:
            Error: This node stopped first.
        """
        members: list[str] = await wait(lambda port: self._native.when_members(port, count))
        return members

    async def changes(self) -> AsyncIterator[GroupChange]:
        """Yield a join for each current member, then each later change until the node stops."""
        changes = self._native.changes()
        while (change := await wait(changes.next)) is not None:
            yield GroupChange(*change)

    def member_for(self, key: str) -> Ref | None:
        """Return the member that owns `key`, or `None` if the group is empty.

        A key maps to the same member as long as the group's membership is unchanged.
        """
        native = self._native.member_for(key)
        return Ref(self._node, native) if native else None

    def tell_any(self, message: object) -> None:
        """Queue a message for a single member, without waiting.

        Raises:
            EmptyGroup: The group has no members.
            Full: The outgoing queue is full.
            TellError: The message could not be queued for another reason.
        """
        self._tell(self._native.tell, message)

    def tell_all(self, message: object) -> int:
        """Queue a message for every member without waiting, and return the number of members.

        Raises:
            TellError: The message could not be queued for some members. The other members still
                receive the message.
        """
        return self._tell(self._native.tell_all, message)

    async def send_any(self, message: object) -> None:
        """Queue a message like `tell_any`, but wait until a member has capacity.

        Raises:
            EmptyGroup: The group has no members.
            TellError: The message could not be queued for another reason.
        """
        await self._call(self._native.send, message)

    @overload
    async def ask_any(
        self, message: object, reply: TypeForm[R], *, timeout: float | None = 5.0
    ) -> R: ...
    @overload
    async def ask_any(
        self, message: object, reply: Any = None, *, timeout: float | None = 5.0
    ) -> Any: ...
    async def ask_any(
        self, message: object, reply: Any = None, *, timeout: float | None = 5.0
    ) -> Any:
        """Send a message to a single member, and return the reply.

        If the member has definitely not started to process the message, the ask is retried at
        another member. The arguments are the same as for `Ref.ask`.

        Raises:
            EmptyGroup: The group has no members.
            AskError: The ask failed, as described in `Ref.ask`.
        """
        answer = await self._call(self._native.ask, message, self._ask_limit(timeout))
        return read_reply(answer, reply)

    @overload
    def ask_any_blocking(
        self, message: object, reply: TypeForm[R], *, timeout: float | None = 5.0
    ) -> R: ...
    @overload
    def ask_any_blocking(
        self, message: object, reply: Any = None, *, timeout: float | None = 5.0
    ) -> Any: ...
    def ask_any_blocking(
        self, message: object, reply: Any = None, *, timeout: float | None = 5.0
    ) -> Any:
        """Ask a single member like `ask_any`, but block the calling thread.

        In addition to the errors of `ask_any`, the method raises `RuntimeError` if called on the
        node's event loop.
        """
        answer = self._call_blocking(self._native.ask, message, self._ask_limit(timeout))
        return read_reply(answer, reply)

    @overload
    async def ask_all(
        self, message: object, reply: TypeForm[R], *, timeout: float | None = 5.0
    ) -> dict[str, R | AskError | TellError]: ...
    @overload
    async def ask_all(
        self, message: object, reply: Any = None, *, timeout: float | None = 5.0
    ) -> dict[str, Any]: ...
    async def ask_all(
        self, message: object, reply: Any = None, *, timeout: float | None = 5.0
    ) -> dict[str, Any]:
        """Send a message to all members concurrently, and return a result for each member's path.

        A result is the member's reply, or the exception that `Ref.ask` would raise, such as
        `AskTimeout`. An empty group yields an empty dictionary. The arguments are the same as for
        `Ref.ask`, and the timeout applies to the whole call.

        Raises:
            NoContact: This node has not reached its cluster before the timeout.
        """
        _checked_kind(message)
        limit = self._ask_limit(timeout)
        clock = asyncio.get_running_loop().time
        deadline = clock() + limit.total_seconds()
        natives = await wait(self._native.members_to_ask, limit)
        members = [Ref(self._node, native) for native in natives]
        # The asks run in tasks of their own, which cannot tell that a member is the caller.
        callers = {member for member in members if member._is_caller()}

        async def ask(member: Ref) -> Any:
            if member in callers:
                return make("AskError", _SELF_ASK, "self_ask", False, [])
            try:
                return await member.ask(message, reply, timeout=max(0.0, deadline - clock()))
            except (AskError, TellError) as error:
                return error

        results = await asyncio.gather(*map(ask, members))
        return {member.path: result for member, result in zip(members, results, strict=True)}

    def publish(self, message: object) -> None:
        """Send a message to the group's subscribers on all nodes, and to the actors that joined.

        The message may also be a `str`, a number, a `bool` or `None`. Each node gets one copy, and
        the call never waits. Delivery is at most once, and a subscriber learns of a loss through a
        `Gap`. In an entity, use `EntityContext.publish`, which waits for the commit.

        Raises:
            PublishError: The group's name is invalid, the node has stopped, or the node is a client
                that the members have refused.
            Full: The node is a client, and too many of its messages are waiting to be sent.
            TellError: The message is too large.
        """
        self._native.publish(*encode_published(message))

    @overload
    def subscribe(
        self, message: TypeForm[R], *, present_as: str | None = None, capacity: int | None = None
    ) -> Subscription[R | Gap]: ...
    @overload
    def subscribe(
        self, message: Any, *, present_as: str | None = None, capacity: int | None = None
    ) -> Subscription[Any]: ...
    def subscribe(
        self, message: Any, *, present_as: str | None = None, capacity: int | None = None
    ) -> Subscription[Any]:
        """Subscribe to the messages that are published to the group on any node.

        Use as `async with group.subscribe(Push) as feed`, or await the result and `close` it later.
        From then on, each message arrives, in order per publishing node, or is reported by a `Gap`.
        To keep a view without holes, subscribe, then read the state, and read again at each gap.
        A client needs members that were started with `allow_subscribers=True`.

        Args:
            message: A declared message class, a primitive type such as `str`, or a union of those.
                Any other message becomes a `Gap`.
            present_as: A label of at most 256 bytes, which `present` lists while the subscription
                lasts.
            capacity: The size of the unread messages, in bytes, beyond which the oldest are
                dropped. The default is 1 MiB.

        Raises:
            MessageError: `message` has a type that cannot be published.
            ValueError: `capacity` is not a positive integer.
            SubscribeError: The subscription could not begin, when it was awaited or entered.
        """
        if capacity is not None and not (isinstance(capacity, int) and capacity >= 1):
            raise ValueError(f"invalid capacity {capacity!r}; expected an integer of at least 1")
        decoder = Decoder(self.name, message)
        return Subscription(
            lambda port: self._native.subscribe(port, decoder.codec, present_as, capacity),
            decoder.read,
        )

    async def present(self) -> list[str]:
        """Return the sorted, distinct labels of the group's subscriptions on all nodes.

        The list is eventually consistent.

        Raises:
            SubscribeError: The labels could not be read, for the same reasons as in `subscribe`.
        """
        labels: list[str] = await wait(self._native.present)
        return labels

    def presence_changes(self) -> Subscription[list[str]]:
        """Subscribe to the result of `present`: the current list, and the list after each change.

        A slow reader skips the intermediate lists.
        """
        return Subscription(self._native.presence_changes, list)

    def __repr__(self) -> str:
        return f"<Group {self.name}>"


def encode_published(message: object) -> tuple[str, bytes]:
    """Return the wire name and the payload with which a message is published."""
    if kind_of_value(message) is None and (plain := _native.encode_plain(message)):
        check_attempt()
        return plain
    fmt = _checked_kind(message).formats[0]
    return fmt.wire_name, fmt.encode(message)


def _checked_kind(message: object) -> Kind:
    """Return the type of a message, or raise `MessageError` if the message has a wrong field.

    The checks end with the first valid message of a type, because they double the cost of sending.
    The receiver refuses a later invalid message.
    """
    check_attempt()
    kind = kind_of(message)
    if kind.name not in _checked:
        if problem := _wrong_field(kind.formats[0], message):
            raise MessageError(f"the message does not match its class: {problem}")
        _checked.add(kind.name)
    return kind


def _wrong_field(fmt: Format, message: object) -> str | None:
    payload = fmt.encode(message)
    try:
        fmt.decode(payload)
    except Exception as error:
        return f"{type(message).__name__}: {without_values(error)}"
    return None


def _name_wrong_field(error: TellError | AskError, fmt: Format, message: object) -> None:
    """Add the cause to the error for an undecodable message, if the cause is on this side."""
    is_undecodable = isinstance(error, AskError) and error.reason == "undecodable"
    if is_undecodable and (problem := _wrong_field(fmt, message)):
        error.args = (f"the message does not match its class: {problem}",)


_checked: set[str] = set()
_NOT_A_STREAM = "the actor sent a single reply instead of a stream; use `ask`"
_SELF_ASK = "an actor cannot ask itself, because it handles one message at a time; use `tell`"
