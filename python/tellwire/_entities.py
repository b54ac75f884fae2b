"""Entities that are written in Python. Rust places, queues, persists and passivates them."""

from __future__ import annotations

import asyncio
import inspect
import os
import types
from collections.abc import Callable, Generator
from datetime import datetime, timedelta
from functools import partial
from typing import Any, NamedTuple

from tellwire import _native
from tellwire._actor import Actor, ActorOptions
from tellwire._calls import Call
from tellwire._context import MessageContext
from tellwire._errors import Error, MessageError, describe
from tellwire._formats import has_excluded_field, type_name
from tellwire._handlers import Shape, functions_of
from tellwire._messages import kind_of, kinds_of
from tellwire._port import wait, wait_blocking
from tellwire._unknown_fields import keep_unknown_fields


class Reminder(NamedTuple):
    """The delivery details of a reminder."""

    name: str | None
    """The name of the reminder, or `None` for a post from a Rust entity."""
    missed: int
    """The number of later occurrences that are also due, and that this message stands for."""
    attempt: int
    """The number of the attempt, starting at 1."""
    token: int
    """An idempotency key, which is the same for all attempts of an occurrence."""


class KindOptions(NamedTuple):
    """The settings of an entity kind, as described in `Node.entities`."""

    name: str
    store: str | os.PathLike[str] | None
    idle_after: float | None
    role: str | None
    concurrency: int | None


class EntityContext(MessageContext):
    """The metadata of an entity's current message, and the effects of its turn.

    The effects are committed together with the state, and discarded if the handler raises.
    """

    _actor: EntityKind

    def __init__(self, kind: EntityKind, letter: _native.Letter, turn: _native.Turn) -> None:
        super().__init__(kind, letter)
        self._turn = turn
        self._effects: dict[str, Any] | None = {"reminders": [], "forgets": False}

    @property
    def key(self) -> str:
        """The key of the entity."""
        return self._turn.key

    @property
    def number(self) -> int:
        """A fencing token for external writes, which grows whenever the entity changes hosts."""
        return self._turn.number

    @property
    def reminder(self) -> Reminder | None:
        """The details of the reminder that is being handled, or `None` for any other message."""
        stored = self._turn.stored
        return Reminder(*stored) if stored else None

    def set_reminder(
        self,
        name: str,
        message: object,
        *,
        after: float | timedelta | None = None,
        at: datetime | None = None,
        every: float | timedelta | None = None,
        cron: str | None = None,
        zone: str = "UTC",
    ) -> None:
        """Send `message` to this entity later, even after a crash or a restart of the cluster.

        Pass one of `after`, `at`, `every` and `cron`. Numbers are seconds, and `zone` is the time
        zone of a cron expression. Setting a name again replaces the reminder.

        Raises:
            Error: The kind has no store, or the turn has ended.
            MessageError: The entity does not accept the message.
            ValueError: The schedule is invalid.
        """
        kind = kind_of(message)
        if kind.name not in self._actor.names:
            raise MessageError(f"{self._actor.path} does not accept {type(message).__name__}")
        fmt, schedule = kind.formats[0], _schedule(after, at, every, cron, zone)
        self._reminders().append((name, (schedule, fmt.wire_name, fmt.encode(message))))

    def cancel_reminder(self, name: str) -> None:
        """Cancel a reminder, even if it is already due. An unknown name is ignored."""
        self._reminders().append((name, None))

    def forget(self) -> None:
        """Stop the entity after the current message, and delete its state and reminders.

        This includes the changes and the reminders of the current turn.
        """
        self._open_effects()["forgets"] = True

    def _reminders(self) -> Any:
        if self._actor.kind.store is None:
            raise Error("reminders require a store; pass `store` to `Node.entities`")
        return self._open_effects()["reminders"]

    def _open_effects(self) -> dict[str, Any]:
        if self._effects is None:
            raise Error(_AFTER_COMMIT)
        return self._effects


class EntityKind(Actor):
    """The handler of an entity kind. Its mailbox holds a turn for each entity that has a message."""

    def __init__(self, kind: KindOptions, handler: Any, local_names: dict[str, Any]) -> None:
        if not isinstance(kind.name, str):
            raise TypeError('entities require a kind, as in `@node.entities("cart")`')
        function = functions_of(handler)[0]
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        default = _ASYNC_CONCURRENCY if is_async else _THREADS
        concurrency = default if kind.concurrency is None else kind.concurrency
        options = ActorOptions(f"/entity/{kind.name}", concurrency=concurrency)
        super().__init__(options, handler, local_names, Shape(EntityContext, has_state=True))
        self.kind, self.state_type = kind, self.handlers[0].state_type
        self.store: _native.Store | None = None
        if any(each.state_type is not self.state_type for each in self.handlers):
            raise MessageError(f"{self.handler_name}: all handlers must take the same state class")
        if has_excluded_field(self.state_type):
            text = "has a field with `exclude=True`, which an entity's state would lose"
            raise MessageError(f"{type_name(self.state_type)} {text}")
        self.state_kind = kinds_of(self.state_type)[0]
        try:
            self.initial = self.encode_state(self.state_type())
        except (TypeError, ValueError) as error:
            text = f"{type_name(self.state_type)} needs a default for each field, to be the state "
            raise MessageError(f"{text}of a new entity: {error}") from error

    def encode_state(self, state: object) -> tuple[str, bytes]:
        """Return the wire name and the payload of a state."""
        fmt = self.state_kind.formats[0]
        return fmt.wire_name, fmt.encode(state)

    def decode_state(self, encoded: tuple[str, bytes]) -> object:
        """Return the state with this wire name and payload."""
        wire_name, payload = encoded
        for fmt in self.state_kind.formats:
            if fmt.wire_name == wire_name:
                return fmt.decode(payload)
        raise MessageError(f"the state is stored as `{wire_name}`, not as `{self.state_kind.name}`")

    def _register(self, native: _native.Node, port: _native.Port | None) -> _native.Inbox:
        idle_after = self.kind.idle_after
        kind = {
            "name": self.kind.name,
            "initial": _NEW_ENTITY,
            "store": self.store,
            "idle_after": None if idle_after is None else timedelta(0, idle_after),
            "role": self.kind.role,
        }
        return native.host(kind, self._names, port, self.options)

    def _prepare(self, call: Call, message: object) -> Call | None:
        turn = call.letter.take_turn()
        if turn is None:
            return None
        entity_call = _EntityCall(self, call, turn)
        try:
            entity_call.load(message)
        except Exception as error:
            entity_call.fail(error)
            return None
        return entity_call


class _EntityCall(Call):
    """The turn of an entity."""

    __slots__ = ("_encoded", "_kind", "_state", "_stored", "_turn")

    context: EntityContext

    def __init__(self, kind: EntityKind, call: Call, turn: _native.Turn) -> None:
        super().__init__(call.node)
        run = _run_gated if call.handler.is_async else _run_gated_blocking
        self.handler = call.handler._replace(function=partial(run, turn, call.handler.function))
        self.letter, self._kind, self._turn = call.letter, kind, turn
        self.context = EntityContext(kind, call.letter, turn)

    def load(self, message: object) -> None:
        """Decode the state, and set the arguments."""
        kind, stored = self._kind, self._turn.state
        is_new = stored == _NEW_ENTITY
        self._state = kind.state_type() if is_new else kind.decode_state(stored)
        self._stored = kind.initial if is_new else stored
        self._encoded = kind.initial if is_new else kind.encode_state(self._state)
        self.arguments = (self._state, message, self.context)[: 2 + self.handler.wants_context]

    def complete(self, result: object) -> bool:
        encoded = self._kind.encode_state(self._state)
        # Rust sends the reply after the commit.
        is_stream = super().complete(result)
        effects, self.context._effects = self.context._open_effects(), None
        self._turn.commit({**effects, "state": self._to_store(encoded)})
        self._encoded = encoded
        return is_stream

    def _to_store(self, encoded: tuple[str, bytes]) -> tuple[str, bytes] | None:
        """Return the state to write, or `None` if the stored state is still current."""
        (stored_name, stored), (wire_name, payload) = self._stored, encoded
        if stored_name == wire_name and self._stored != self._encoded:
            payload = keep_unknown_fields(stored, self._encoded[1], payload)
        return None if (wire_name, payload) == self._stored else (wire_name, payload)

    def finish(self) -> None:
        if self._kind.encode_state(self._state) != self._encoded:
            raise Error(_AFTER_COMMIT)
        super().finish()

    def fail(self, error: BaseException) -> None:
        super().fail(error)
        self._turn.fail(describe(error))


@types.coroutine
def _run_gated(
    turn: _native.Turn, function: Callable[..., Any], *arguments: object
) -> Generator[Any, Any, Any]:
    """Run an `async def` handler, but resume it after an `await` only while the node has a lease.

    If the entity has been interrupted, for example by an eviction, the `await` is cancelled.
    """
    steps = function(*arguments).__await__()
    resume, value = steps.send, None
    while True:
        try:
            while not turn.may_run:
                if not (yield from wait(turn.resumed).__await__()):
                    raise asyncio.CancelledError(_INTERRUPTED)
        except BaseException as error:
            resume, value = steps.throw, error
        try:
            awaited = resume(value)
        except StopIteration as stop:
            return stop.value
        try:
            resume, value = steps.send, (yield awaited)
        except BaseException as error:
            resume, value = steps.throw, error


def _run_gated_blocking(
    turn: _native.Turn, function: Callable[..., Any], *arguments: object
) -> Any:
    """Start a `def` handler once the node has a lease. A thread cannot be suspended later."""
    while not turn.may_run:
        if not wait_blocking(turn.resumed):
            raise Error(_INTERRUPTED)
    return function(*arguments)


def store_arguments(store: str | os.PathLike[str]) -> tuple[str | None, str | None]:
    """Return the URL and the path for `_native.open_store`."""
    if store == ":memory:":
        return None, None
    if isinstance(store, str) and ("://" in store or _is_connection_string(store)):
        return store, None
    return None, os.path.abspath(store)  # noqa: PTH100


def _is_connection_string(text: str) -> bool:
    return any(word.startswith(("host=", "dbname=")) for word in text.split())


def _schedule(
    after: float | timedelta | None,
    at: datetime | None,
    every: float | timedelta | None,
    cron: str | None,
    zone: str,
) -> _native.Schedule:
    if [after, at, every, cron].count(None) != 3:
        raise ValueError("a reminder requires exactly one of `after`, `at`, `every` and `cron`")
    if cron is not None:
        return _native.Schedule.cron(cron, zone)
    if at is not None:
        return _native.Schedule.at(timedelta(0, max(0.0, at.timestamp())))
    time = every if after is None else after
    delay = time if isinstance(time, timedelta) else timedelta(0, time or 0)
    if after is not None:
        return _native.Schedule.after(max(delay, timedelta(0)))
    if delay <= timedelta(0):
        raise ValueError("the period of a reminder must be positive")
    return _native.Schedule.every(delay)


_NEW_ENTITY = ("", b"")
"""The state of an entity that has none yet. Python creates the defaults, which may be random."""
_ASYNC_CONCURRENCY = 1024
_THREADS = 8
_INTERRUPTED = "the entity was stopped on this node before the handler finished"
_AFTER_COMMIT = (
    "an entity's generator runs after the turn is committed, and cannot change the state or the "
    "reminders; make the changes in a handler that then returns the generator"
)
