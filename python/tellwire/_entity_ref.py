"""References to entities."""

from __future__ import annotations

import time
from collections.abc import AsyncGenerator, Callable, Generator
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast, overload

from tellwire import _native
from tellwire._collections import Collection, Id, RowPage, Span, V, decode_page, span_options
from tellwire._errors import MessageError, ReadError, UnexpectedReply
from tellwire._gate import is_handler_of
from tellwire._handles import M, S, Types
from tellwire._handles import R as Reply
from tellwire._messages import kind_of
from tellwire._port import wait, wait_blocking
from tellwire._refs import SingleTarget
from tellwire._states import StoredClass, encode_checked
from tellwire._times import EPOCH, time_limit
from tellwire._trees import Encoded
from tellwire._values import accepted_names, read_declared, read_reply

if TYPE_CHECKING:
    from typing_extensions import TypeForm, Unpack

    from tellwire._node import Node

R = TypeVar("R")


@dataclass(frozen=True)
class PendingMessage:
    """A message that waits in the store, without its content."""

    origin: str
    """`reminder`, `post`, `request`, `task`, `cancellation`, `outcome` or `schedule`."""
    name: str | None
    """The name of a reminder."""
    due: datetime | None
    """The time of the next attempt, or `None` if the message is parked."""
    attempts: int
    """The number of failed attempts."""
    error: str | None
    """The error of the last failed attempt."""
    wire_name: str
    """The format and the manifest, such as `messagepack:shop.v1.Expire`."""


class Entity(SingleTarget[M, Reply], Generic[S, M, Reply]):
    """A reference to an entity, returned by `Node.entity`.

    An entity is an actor identified by a kind and a key, and started on demand on one of the
    kind's hosts. Sending raises `NoHost` if no known member hosts the kind, and `ResolveError` if
    the key is invalid.
    """

    _actor: _native.Entity

    def __init__(self, node: Node, native: _native.Entity, types: Types, key: str) -> None:
        super().__init__(node, native.ask_stream)
        self._actor, self.kind, self.key = native, types.kind, key
        self._types, self._reply_type = types, types.reply

    def via(self, host: str) -> Entity[S, M, Reply]:
        """Return a reference that routes messages through `host`, a node that hosts the kind.

        A client without seeds needs this method, because it knows no hosts.

        Raises:
            ResolveError: `host` is not a valid node address.
        """
        # Resolve a path on the host first, to get a descriptive error for an invalid address.
        self._node.resolve(f"{host.rstrip('/')}/entity")
        return Entity(self._node, self._actor.via(host), self._types, self.key)

    def repeat_lost_asks(self) -> Entity[S, M, Reply]:
        """Return a reference that retries an ask if the entity is lost before replying.

        The retry goes to the entity's next host. Use this option only for idempotent messages,
        because the entity may already have processed the first attempt.
        """
        return Entity(self._node, self._actor.repeat_lost_asks(), self._types, self.key)

    @overload
    async def ask_once(
        self,
        id: str,
        message: M,
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> Reply: ...
    @overload
    async def ask_once(
        self,
        id: str,
        message: M,
        reply: TypeForm[R],
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> R: ...
    @overload
    async def ask_once(
        self,
        id: str,
        message: M,
        reply: Any,
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> Any: ...
    async def ask_once(
        self,
        id: str,
        message: M,
        reply: Any = None,
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> Any:
        """Ask a persistent entity with an idempotency key, so that retries take effect only once.

        The entity stores its reply under `id`, together with its state. A later call with the same
        `id` receives that reply without running the handler. The call retries lost asks and failed
        commits until its timeout, and can be repeated after any error.

        A `fingerprint`, such as the body of an HTTP request, detects an `id` that is reused for
        another request. It must be the same for each retry, and is compared only if both calls
        have one.

        Raises:
            FingerprintMismatch: `id` has a stored reply with another fingerprint.
            ActorFailed: The handler has raised an exception, and nothing is stored.
            OutcomeUnknown: The turn may have been committed.
            UnexpectedReply: The turn is committed, but its reply does not match `reply`.
            AskError: No attempt has reached the handler, or `id` is not 1 to 255 bytes long.
        """
        accepted = accepted_names(self._reply_type if reply is None else reply)
        request = (id, fingerprint.encode() if isinstance(fingerprint, str) else fingerprint)
        arguments = (request, _forms(message), accepted, self._ask_limit(timeout))
        return read_declared(await wait(self._actor.ask_once, *arguments), reply, self._reply_type)

    @overload
    def ask_once_blocking(
        self,
        id: str,
        message: M,
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> Reply: ...
    @overload
    def ask_once_blocking(
        self,
        id: str,
        message: M,
        reply: TypeForm[R],
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> R: ...
    @overload
    def ask_once_blocking(
        self,
        id: str,
        message: M,
        reply: Any,
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> Any: ...
    def ask_once_blocking(
        self,
        id: str,
        message: M,
        reply: Any = None,
        *,
        timeout: float | None = 5.0,
        fingerprint: bytes | str | None = None,
    ) -> Any:
        """Ask like `ask_once`, but block the calling thread."""
        self._node._check_may_block()
        accepted = accepted_names(self._reply_type if reply is None else reply)
        request = (id, fingerprint.encode() if isinstance(fingerprint, str) else fingerprint)
        arguments = (request, _forms(message), accepted, self._ask_limit(timeout))
        return read_declared(
            wait_blocking(self._actor.ask_once, *arguments), reply, self._reply_type
        )

    @overload
    async def read(self, state: None = None, *, timeout: float | None = 5.0) -> S | None: ...
    @overload
    async def read(self, state: type[R], *, timeout: float | None = 5.0) -> R | None: ...
    async def read(self, state: Any = None, *, timeout: float | None = 5.0) -> Any | None:
        """Return the committed state of a `readable` entity, or `None` if none is stored.

        The result includes every commit that was acknowledged before the call. The call neither
        activates the entity nor waits for its turns. `state` is the state's class, by default that
        of the entity's handle.

        Raises:
            ReadError: The kind is not readable, the store has failed, or decoding has failed.
            AskError: No host has answered in time.
        """
        state = self._state_type(state)
        stored = await wait(self._actor.read, accepted_names(state), time_limit(timeout))
        return None if stored is None else read_state(stored, state)

    @overload
    def read_blocking(self, state: None = None, *, timeout: float | None = 5.0) -> S | None: ...
    @overload
    def read_blocking(self, state: type[R], *, timeout: float | None = 5.0) -> R | None: ...
    def read_blocking(self, state: Any = None, *, timeout: float | None = 5.0) -> Any | None:
        """Return the committed state like `read`, but block the calling thread."""
        self._node._check_may_block()
        state = self._state_type(state)
        stored = wait_blocking(self._actor.read, accepted_names(state), time_limit(timeout))
        return None if stored is None else read_state(stored, state)

    async def read_rows(
        self,
        collection: Collection[Id, V],
        *,
        strict: bool = True,
        timeout: float | None = 5.0,
        **span: Unpack[Span],
    ) -> RowPage[Id, V]:
        """Return a page of the committed rows of a `readable` entity.

        The arguments are those of `Rows.list`. The guarantees and the errors are those of `read`.
        """
        page = await wait(self._actor.read_rows, *_row_arguments(collection, span, timeout))
        return decode_page(
            page, lambda _, stored: read_reply(stored, collection.value_type), strict=strict
        )

    def read_rows_blocking(
        self,
        collection: Collection[Id, V],
        *,
        strict: bool = True,
        timeout: float | None = 5.0,
        **span: Unpack[Span],
    ) -> RowPage[Id, V]:
        """Return a page like `read_rows`, but block the calling thread."""
        self._node._check_may_block()
        page = wait_blocking(self._actor.read_rows, *_row_arguments(collection, span, timeout))
        return decode_page(
            page, lambda _, stored: read_reply(stored, collection.value_type), strict=strict
        )

    @overload
    def observe(
        self, state: None = None, *, timeout: float | None = 60.0
    ) -> AsyncGenerator[S | None, None]: ...
    @overload
    def observe(
        self, state: type[R], *, timeout: float | None = 60.0
    ) -> AsyncGenerator[R | None, None]: ...
    async def observe(
        self, state: Any = None, *, timeout: float | None = 60.0
    ) -> AsyncGenerator[Any | None, None]:
        """Yield the result of `read`, and then later states in commit order, also across failovers.

        A slow consumer skips to the latest state. `timeout` limits how long the state may be
        unreadable, not the time between two changes. The errors are those of `read`.
        """
        state = self._state_type(state)
        states = await wait(self._actor.observe, accepted_names(state), time_limit(timeout))
        while True:
            stored = await wait(states.next)
            yield None if stored is None else read_state(stored, state)

    @overload
    def observe_blocking(
        self, state: None = None, *, timeout: float | None = 60.0
    ) -> Generator[S | None, None, None]: ...
    @overload
    def observe_blocking(
        self, state: type[R], *, timeout: float | None = 60.0
    ) -> Generator[R | None, None, None]: ...
    def observe_blocking(
        self, state: Any = None, *, timeout: float | None = 60.0
    ) -> Generator[Any | None, None, None]:
        """Yield the committed states like `observe`, but block the calling thread."""
        self._node._check_may_block()
        state = self._state_type(state)
        states = wait_blocking(self._actor.observe, accepted_names(state), time_limit(timeout))
        while True:
            stored = wait_blocking(states.next)
            yield None if stored is None else read_state(stored, state)

    async def pending(self) -> list[PendingMessage]:
        """Return the first 1,000 stored messages for the entity, ordered by due time.

        Raises:
            Error: This node does not host the kind, or cannot read its store.
        """
        rows = await wait(self._node._hosting(self.kind).pending, self.key)
        for row in rows:
            row["due"] = None if row["due"] is None else EPOCH + row["due"]
        return [PendingMessage(**row) for row in rows]

    @overload
    async def update(
        self, change: Callable[[S], object], state: None = None, *, timeout: float | None = 30.0
    ) -> None: ...
    @overload
    async def update(
        self, change: Callable[[R], object], state: type[R], *, timeout: float | None = 30.0
    ) -> None: ...
    async def update(
        self, change: Callable[[Any], object], state: Any = None, *, timeout: float | None = 30.0
    ) -> None:
        """Change the stored state between two turns, for a repair or to anonymize it.

        `change` receives the state, and changes it in place. If a turn changes the state first,
        `change` runs again on the newer state. Unless this node hosts the kind, the kind must be
        `editable`.

        Raises:
            MessageError: The state is stored as another class, or would not load again.
            Error: The entity has no stored state, or the update is not known to be stored.
        """
        state = self._state_type(state)
        # Only a host has the kind's upgrades.
        states = getattr(self._node._actors.get(f"/entity/{self.kind}"), "states", None)
        if states is None or state not in states.classes:
            states = StoredClass(state, (), {}, noun="state")
        limit, started = self._ask_limit(timeout), time.monotonic()
        while True:
            remaining = limit - timedelta(seconds=time.monotonic() - started)
            version, stored = await wait(self._actor.begin_update, max(remaining, timedelta(0)))
            if stored[0] not in states.formats:
                text = f"the state is stored as `{stored[0]}`; pass that class to `update`, "
                raise MessageError(text + "or call `update` on a host that has an upgrade from it")
            changed = states.rewrite(stored, change)
            if changed == stored or await wait(
                self._actor.finish_update, version, changed, max(remaining, timedelta(0))
            ):
                return

    async def purge(self, *, timeout: float | None = 30.0) -> None:
        """Delete the entity's state, rows, reminders and stored replies, and all posts to it.

        The outcome of a task or a request starts the entity again, which `erase` prevents. Unless
        this node hosts the kind, the kind must be `editable`.

        Raises:
            Error: The kind is not editable, or the purge is not known to be complete.
        """
        await wait(self._actor.purge, self._ask_limit(timeout))

    async def erase(self, *, timeout: float | None = 60.0) -> None:
        """Purge the entity, cancel its tasks, and drop the outcomes of its requests.

        Posts and requests that the entity has sent are still delivered.

        Raises:
            Error: The kind is not editable, or the erasure is not known to be complete.
        """
        await wait(self._actor.erase, self._ask_limit(timeout))

    def _state_type(self, state: Any) -> Any:
        if state is None and self._types.state is None:
            raise TypeError(
                "pass the class of the state, or use a handle instead of the kind's name"
            )
        return self._types.state if state is None else state

    def _is_caller(self) -> bool:
        return is_handler_of((self._node, self.kind, self.key))

    def __repr__(self) -> str:
        return f"<Entity {self.kind} {self.key}>"


def read_state(stored: Any, expected: type[R]) -> R:
    """Decode a state that a host has read, or raise `ReadError`."""
    try:
        return cast("R", read_reply(stored, expected))
    except UnexpectedReply as error:
        raise ReadError(f"failed to decode the stored state: {error}") from None


def _row_arguments(
    collection: Collection[Any, Any], span: Span, timeout: float | None
) -> tuple[object, ...]:
    options = span_options(collection, span)
    return options, accepted_names(collection.value_type), time_limit(timeout)


def _forms(message: object) -> list[Encoded]:
    """Encode a message in all its formats. Only the preferred format has to succeed."""
    forms = [encode_checked(message)]
    for fmt in kind_of(message).formats[1:]:
        with suppress(TypeError, ValueError):
            forms.append((fmt.wire_name, fmt.encode(message)))
    return forms
