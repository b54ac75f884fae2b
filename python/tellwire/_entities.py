"""Entities and tasks that are written in Python. Rust places, queues, persists and retries them."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import logging
import os
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

from tellwire import _native
from tellwire._actor import Actor, ActorOptions
from tellwire._attributes import ClassWatch, SharedAttributes, UndeclaredAttributes
from tellwire._calls import Call
from tellwire._collections import Collection, declaration_of
from tellwire._errors import Error, MessageError, describe, leaf_errors
from tellwire._gate import Gate
from tellwire._handlers import Shape, functions_of
from tellwire._handles import Types
from tellwire._limits import GiveUp, LimitFunction, RetryAfter, chosen_retry, limit_of
from tellwire._messages import kind_of, kind_of_value, kinds_of
from tellwire._outputs import check_output_is_declared, check_output_type
from tellwire._replies import GENERATORS
from tellwire._stalls import WatchedCoroutines, WatchedThreads
from tellwire._states import IndexFunction, StateClass, StoredClass, encode, encode_checked
from tellwire._times import duration
from tellwire._tracing import Headers, Tracing
from tellwire._trees import Encoded
from tellwire._turn_context import (
    AFTER_FORGET,
    CHANGED_AFTER_FORGET,
    EntityContext,
    Refuse,
    TaskContext,
    TurnContext,
    reject_late_change,
)
from tellwire._unknown_fields import UnknownFields
from tellwire._values import leaves

if TYPE_CHECKING:
    from tellwire._node import Node

_logger = logging.getLogger("tellwire")
Seconds = float | timedelta


@dataclass(frozen=True)
class NodeDatabase:
    """The store of a kind that uses the database of its node."""

    url: str = field(repr=False)


@dataclass
class KindOptions:
    """The settings of a kind, as described in `Node.entities` and `Node.task`."""

    name: str
    store: str | os.PathLike[str] | NodeDatabase | None
    role: str | None
    concurrency: int | None
    timeout: Seconds | None
    max_attempts: int | None
    retry_delay: tuple[Seconds, Seconds] | None
    idle_after: Seconds | None = None
    keep_replies: Seconds | None = None
    readable: bool = False
    max_state_bytes: int | None = None
    editable: bool = False
    only_host: bool = False
    is_in_memory: bool = False
    limit: LimitFunction | None = None
    stop_timeout: Seconds | None = None

    def __post_init__(self) -> None:
        if self.retry_delay is not None and not isinstance(self.retry_delay, (tuple, list)):
            raise TypeError("`retry_delay` is the first and the longest delay, such as `(1, 60)`")

    def for_extension(self) -> dict[str, Any]:
        """Return the options with each time as a `timedelta`."""
        times = {
            "idle_after": self.idle_after,
            "turn_timeout": self.timeout,
            "keep_replies": self.keep_replies,
            "stop_timeout": self.stop_timeout,
        }
        return {
            **vars(self),
            **{name: None if time is None else duration(time) for name, time in times.items()},
            "retry_delay": self.retry_delay and tuple(map(duration, self.retry_delay)),
        }


class HostedKind(Actor):
    """The handler of a kind. Its mailbox holds a turn for each key that has a message."""

    streams_take_slots = False
    states: StateClass | None

    def __init__(
        self, kind: KindOptions, handler: Any, local_names: dict[str, Any], shape: Shape
    ) -> None:
        function = functions_of(handler)[0]
        is_async = inspect.iscoroutinefunction(function) or inspect.isasyncgenfunction(function)
        default = (_ASYNC_ENTITIES if shape.has_state else _ASYNC_TASKS) if is_async else _THREADS
        concurrency = default if kind.concurrency is None else kind.concurrency
        options = ActorOptions(f"/entity/{kind.name}", concurrency=concurrency)
        super().__init__(options, handler, local_names, shape)
        self.kind = kind
        self.collections: dict[Collection[Any, Any], StoredClass] = {}
        self.store: _native.Store | None = None
        self.hosting: _native.Hosting | None = None
        # A turn must not wait behind the stream of another entity.
        self._max_messages = 1

    def start(self, node: Node, native: _native.Node) -> None:
        kind, concurrency = self.kind, self.options.concurrency
        timeout = None if kind.timeout is None else duration(kind.timeout).total_seconds()
        self.handler_threads = WatchedThreads(f"the handler of `{kind.name}`", concurrency, timeout)
        self._state_thread = WatchedThreads(f"the indexes and upgrades of `{kind.name}`", 1, 0.0)
        self.coroutines = WatchedCoroutines(
            f"the handler of `{kind.name}`", node._stall_timeout.total_seconds(), self._free_slot
        )
        self.watched_threads = [self.handler_threads, self._state_thread, self.coroutines]
        # A thread must not share objects, such as a connection, with the code that starts the node.
        self.variables = contextvars.copy_context() if self.is_async else contextvars.Context()
        """The context variables with which each turn begins."""
        super().start(node, native)

    def check_handle(self, handle: Types) -> None:
        """Raise `MessageError` unless the handler has the state and the messages of a handle."""
        text = f"{self.handler_name} does not match the handle of `{handle.kind}`: "
        if handle.state is not None and handle.state != self.handlers[0].state_type:
            raise MessageError(text + "it takes another state")
        for kind in [] if handle.message is None else kinds_of(handle.message):
            if kind.name not in self.names:
                raise MessageError(text + f"it does not accept `{kind.name}`")

    def interrupt_streams(self) -> bool:
        """End the open streams for a shutdown, and return whether there were any."""
        calls = list(self.streams)
        for call in calls:
            call.letter.interrupted()
        return bool(calls)

    def _register(self, native: _native.Node, port: _native.Port | None) -> _native.Inbox:
        states = self.states
        kind = {
            **self.kind.for_extension(),
            "store": self.store,
            "state_names": states.wire_names if states else [],
            "index_names": list(states.indexes) if states else [],
            "collections": list(map(declaration_of, self.collections)),
            "max_in_flight": None if states else self.options.concurrency,
            "stall_timeout": self.node._stall_timeout,
        }
        inbox, self.hosting, conversions = native.host(kind, self._names, port, self.options)
        if states is not None and self.store is not None:
            name = f"tellwire {self.path} states"
            rows = {collection.name: values for collection, values in self.collections.items()}
            arguments = (conversions, rows, self._state_thread)
            threading.Thread(target=states.serve, args=arguments, name=name, daemon=True).start()
        return inbox

    def _prepare(self, call: Call, message: object) -> Call | None:
        turn = call.letter.take_turn()
        if turn is None:
            return None
        turn_call = (
            _EntityCall(self, call, turn, message)
            if isinstance(self, EntityKind)
            else _TurnCall(self, call, turn, message)
        )
        try:
            if self.kind.limit is not None and self._move_under_limit(call, turn, message):
                return None
            self.handler_threads.call(turn_call.load, message)
        except Exception as error:
            turn_call.fail(error)
            return None
        return turn_call

    def _move_under_limit(self, call: Call, turn: _native.Turn, message: object) -> bool:
        """Apply this host's limit to a task that has none, and return whether the task has moved."""
        limit = None if turn.slot() else limit_of(self.kind.name, self.kind.limit, message)
        if limit is not None:
            call.letter.fail("the task has to wait for its limit")
            turn.move_under(limit._for_extension())
        return limit is not None


class TaskKind(HostedKind):
    """The handler of a kind of tasks."""

    def __init__(self, kind: KindOptions, handler: Any, local_names: dict[str, Any]) -> None:
        if kind.store is None:
            raise Error(
                "tasks require a `database`, or the `store` of the entities that start them"
            )
        super().__init__(kind, handler, local_names, Shape(TaskContext))
        self.states = None
        for each in self.handlers:
            check_output_type(self.handler_name, each.reply_type)
        for function in functions_of(handler):
            if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
                raise MessageError(f"{self.handler_name}: {_GENERATOR_TASK}")

    def check_declarations(self) -> None:
        for each in self.handlers:
            check_output_is_declared(self.handler_name, each.reply_type)


class EntityKind(HostedKind):
    """The handler of a kind of entities."""

    states: StateClass

    def __init__(
        self,
        kind: KindOptions,
        handler: Any,
        local_names: dict[str, Any],
        upgrades: Iterable[Callable[[Any], Any]],
        indexes: Mapping[str, IndexFunction],
        collections: Iterable[Collection[Any, Any]],
    ) -> None:
        upgrades = list(upgrades)
        collections = [collections] if isinstance(collections, Collection) else list(collections)
        if kind.store is None and (kind.readable or kind.editable or indexes or collections):
            names = "`readable`, `editable`, `indexes` and `collections`"
            raise Error(f"{names} require a store; pass `store` as well")
        super().__init__(kind, handler, local_names, Shape(EntityContext, has_state=True))
        state_type = self.handlers[0].state_type
        if any(each.state_type != state_type for each in self.handlers):
            raise MessageError(f"{self.handler_name}: all handlers must take the same state class")
        self.states = StateClass(state_type, upgrades, indexes, local_names)
        if kind.store is None and not kind.is_in_memory:
            raise Error(
                f"the states of `{kind.name}` would not be stored; give the node a `database`, "
                "pass `store`, or pass `store=False` if they may be lost when their hosts stop"
            )
        for collection in collections:
            self.collections[collection] = StoredClass(
                collection.value_type, upgrades, local_names, noun="row"
            )
        stored = (self.states, *self.collections.values())
        shared = {each: None for values in stored for each in values.shared_attributes}
        self.shared_attributes: list[SharedAttributes] = list(shared)


class _TurnCall(Call):
    """A turn without a state, which is an attempt of a task."""

    __slots__ = ("_gate", "_kind", "_message", "_trace", "_turn")

    context: TurnContext
    context_type: type[TurnContext] = TaskContext

    def __init__(self, kind: HostedKind, call: Call, turn: _native.Turn, message: object) -> None:
        super().__init__(call.node)
        self.letter, self._kind, self._turn, self._message = call.letter, kind, turn, message
        self.context = self.context_type(kind, call.letter, turn)
        self._trace = turn.trace
        function, is_async = call.handler.function, call.handler.is_async
        if self._trace and (tracing := call.node._tracing):
            enter = partial(self._span, tracing, self._trace)
            function = tracing.within(enter, function, is_async=is_async)
        entity, is_attempt = (call.node, kind.kind.name, turn.key), kind.states is None
        self.variables = kind.variables.copy()
        gate = self._gate = Gate(turn, entity, self.variables, is_attempt=is_attempt)
        run: Callable[..., Any] = (
            partial(gate.run, kind.coroutines)
            if is_async
            else partial(gate.run_blocking, kind.handler_threads.call)
        )
        self.handler = call.handler._replace(function=partial(run, function))

    @contextmanager
    def _span(self, tracing: Tracing, parent: Headers) -> Iterator[None]:
        """Run the handler in a span, which the effects of the turn then continue."""
        attributes = {f"tellwire.{name}": value for name, value in self._work().items()}
        name = f"{'turn' if self._kind.states else 'task'} {self._kind.kind.name}"
        with tracing.span(name, parent, attributes):
            self._trace = tracing.current()
            yield

    def invoke(self) -> Any:
        # The gate enters the context.
        return self.handler.function(*self.arguments)

    def in_context(self, function: Callable[..., Any], *arguments: object) -> Any:
        return self.variables.run(function, *arguments)

    def _work(self) -> dict[str, str]:
        manifest = kind_of(self._message).name
        return {"kind": self._kind.kind.name, "key": self._turn.key, "manifest": manifest}

    def load(self, message: object) -> None:
        """Set the arguments."""
        self.arguments = (message, self.context)[: 1 + self.handler.wants_context]

    def complete(self, result: object) -> bool:
        try:
            if isinstance(result, GENERATORS) and self._turn.stored:
                raise MessageError(_GENERATOR_TASK)
            return self._commit(result, None, [])
        except Exception as error:
            # The task has done its work, and another attempt would return the same.
            if error is not result:
                self.letter.fail_to_encode(describe(error))
            raise

    def _commit(self, reply: object, state: Encoded | None, index_values: list[list[str]]) -> bool:
        limit = max(_MAX_STREAMS, self._kind.options.concurrency)
        if isinstance(reply, GENERATORS) and len(self._kind.streams) >= limit:
            raise Error(f"too many open streams of this kind (limit {limit}); raise `concurrency`")
        if self._kind.store is not None and self.letter.is_ask:
            # A stored reply that cannot be decoded would fail its continuation or its retries.
            for message in filter(kind_of_value, leaves(reply)):
                encode_checked(message)
        # Rust sends the reply after the commit.
        is_stream = super().complete(reply)
        effects, self.context._effects = self.context._effects, None
        self._turn.commit(state, index_values, effects, self._trace)
        return is_stream

    def fail(self, error: BaseException) -> None:
        is_open = self.context._effects is not None
        self.context._effects = None
        errors = leaf_errors(error)
        refusals = [each for each in errors if isinstance(each, Refuse)]
        # A refusal is final, so a failure beside it in an exception group comes first.
        if len(refusals) == len(errors) and is_open and not self.context._is_reply_taken:
            self._refuse(refusals[0].reply)
        elif isinstance(error, asyncio.CancelledError) and is_open and not self._turn.is_awaited:
            # The entity service has ended the turn and its ask, and reports the cause.
            self._turn.fail(describe(error))
        elif self._kind.states is None and (choice := chosen_retry(error)) is not None:
            if not all(isinstance(each, (RetryAfter, GiveUp)) for each in errors):
                self._log_failure(error)
            self.letter.fail(describe(choice))
            delay = choice.delay if isinstance(choice, RetryAfter) else None
            self._turn.fail_attempt(describe(choice), delay)
        else:
            self._log_failure(error)
            self.letter.fail(describe(error))
            self._turn.fail(describe(error))

    def _log_failure(self, error: BaseException) -> None:
        work = self._work()
        text = "actor handler failed in the %s `%s` with the key %r, on `%s`"
        noun = "entity" if self._kind.states else "task"
        extra = {f"tellwire_{name}": value for name, value in work.items()}
        _logger.error(text, noun, *work.values(), exc_info=error, extra=extra)

    def _refuse(self, reply: object) -> None:
        if self._turn.is_continuation:
            _logger.warning("a refused continuation discards its outcome at %s", self._kind.path)
        try:
            self._commit(reply, None, [])
        except Exception as error:
            self.fail(error)


class _EntityCall(_TurnCall):
    """The turn of an entity."""

    __slots__ = ("_attributes", "_encoded", "_is_new", "_state", "_stored", "_unknown", "_watch")

    _kind: EntityKind
    context: EntityContext
    context_type = EntityContext

    def load(self, message: object) -> None:
        """Decode the state, and set the arguments."""
        self._watch = ClassWatch(self._kind.shared_attributes)
        self._gate.run_step = self._watch.run
        states, stored = self._kind.states, self._turn.state
        is_new = self._is_new = stored == _NEW_ENTITY
        self._state = states.new() if is_new else states.decode(stored)
        self.context._state = self._state
        self._attributes = (UndeclaredAttributes if is_new else states.attributes_of)(self._state)
        stored = stored if is_new else states.migrate(stored)
        self._stored = states.initial if is_new else stored
        self._encoded = encode(self._state)
        differs = stored[0] == self._encoded[0] and stored != self._encoded
        self._unknown = UnknownFields(self._state, stored, self._encoded) if differs else None
        if self._unknown:
            self.context._turn_objects().add(self._unknown)
        self.arguments = (self._state, message, self.context)[: 2 + self.handler.wants_context]

    def complete(self, result: object) -> bool:
        if self.context._has_added_after_forget:
            raise Error(AFTER_FORGET)
        states, call = self._kind.states, self._kind.handler_threads.call
        before, self._encoded = self._encoded, encode(self._state)
        after, objects = self._encoded, self.context._objects
        forgotten = self.context._forgotten_state
        # A reset loses nothing, because a forgotten entity starts with the initial state.
        if forgotten is not None and after not in (forgotten, states.initial):
            raise Error(CHANGED_AFTER_FORGET)
        self._watch.check()
        call(states.check_unstored, self._state, self._attributes, after)
        if objects and (self._unknown or objects.has_unknown_fields):
            after = call(states.restore, self._unknown, self._state, after, objects)
            call(objects.check)
        # An upgrade alone is not stored, so that the previous version can still load the state.
        is_upgraded = self._stored[0] != before[0]
        changed = None if after == (before if is_upgraded else self._stored) else after
        # The first row needs a stored state, even if that is the initial state.
        if self._is_new and any(rows._has_put for rows in self.context._rows.values()):
            changed = after
        is_checked = changed is not None or self._encoded != before
        values = call(states.check, self._state, before, self._encoded) if is_checked else []
        return self._commit(result, changed, values if changed else [])

    def finish(self) -> None:
        if encode(self._state) != self._encoded:
            reject_late_change()
        super().finish()


def store_arguments(store: str | os.PathLike[str] | NodeDatabase) -> tuple[str | None, str | None]:
    """Return the URL and the path for `_native.open_store`."""
    if isinstance(store, NodeDatabase):
        return _native.locate_database(store.url)
    if store == ":memory:":
        return None, None
    if isinstance(store, str):
        url, path = _native.locate_store(store)
        if path is None:
            return url, None
        store = path
    return None, os.path.abspath(store)  # noqa: PTH100


_NEW_ENTITY = ("", b"")
"""The state of an entity that has none yet. Python creates the defaults, which may be random."""
_GENERATOR_TASK = "a task cannot be a generator; return a list instead of using `yield`"
_ASYNC_ENTITIES = 1024
_ASYNC_TASKS = 256
_THREADS = 8
_MAX_STREAMS = 1024
