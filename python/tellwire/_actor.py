"""Actors: functions, and methods of an object, that handle messages."""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
import time
import types
import typing
import weakref
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

from tellwire import _native
from tellwire._errors import MessageError
from tellwire._messages import Kind, kind_of_value, kinds_of
from tellwire._port import Port, current

if TYPE_CHECKING:
    from tellwire._node import Node
    from tellwire._refs import Ref

F = TypeVar("F", bound=Callable[..., Any])
_logger = logging.getLogger("tellwire")


def on(method: F) -> F:
    """Mark a method of an object that is an actor: it handles the messages that it names."""
    method.__dict__["_tellwire_on"] = True
    return method


class Reply:
    """The right to answer one ask, once."""

    def __init__(self, letter: _native.Letter) -> None:
        self._letter = letter

    def send(self, value: object = None) -> None:
        """Send the reply."""
        _reply(self._letter, value)

    def fail(self, why: object) -> None:
        """Tell the asker why there is no reply."""
        self._letter.fail(_safe_str(why))


class Context:
    """What a handler learns of a message beside what it says."""

    def __init__(self, actor: Actor, letter: _native.Letter) -> None:
        self._actor, self._letter = actor, letter
        self._is_reply_taken = False

    @property
    def node(self) -> Node:
        """The node of the actor."""
        return self._actor.node

    @property
    def path(self) -> str:
        """The path of the actor itself."""
        return self.node.address + self._actor.path

    @property
    def sender(self) -> Ref | None:
        """The actor that has sent the message, if it said so."""
        path = self._letter.sender
        return self.node.resolve(path) if path else None

    @property
    def is_ask(self) -> bool:
        """Whether somebody waits for a reply."""
        return self._letter.is_ask

    def take_reply(self) -> Reply:
        """Take the right to answer, to do so later. What the handler returns is then no reply."""
        self._is_reply_taken = True
        reply, deferred_replies = Reply(self._letter), self._actor.deferred_replies
        deferred_replies.add(weakref.ref(reply, deferred_replies.discard))
        return reply

    def stop(self) -> None:
        """End the actor after this message."""
        self._actor.stop()


class _Handler(NamedTuple):
    """What handles messages of one name in one format."""

    decode: Callable[[bytes], Any]
    function: Callable[..., Any]
    wants_context: bool


class ActorOptions(NamedTuple):
    """How an actor is to be run."""

    path: str
    group: str | None = None
    batch: int | None = None
    gather: float = 0.0
    concurrency: int = 1
    capacity: int = 1024


class Actor:
    """One actor: a mailbox in Rust, and the function or the methods that handle what comes."""

    def __init__(self, options: ActorOptions, handler: Any, local_names: dict[str, Any]) -> None:
        self.options, self.path = options, options.path
        self.handler_name = getattr(handler, "__name__", type(handler).__name__)
        functions = _functions(handler)
        self.is_async = any(inspect.iscoroutinefunction(function) for function in functions)
        if self.is_async and not all(
            inspect.iscoroutinefunction(function) for function in functions
        ):
            raise MessageError(f"{handler!r}: either all its methods are `async def`, or none is")
        self._names: list[tuple[str, str]] = []
        self._handlers: list[_Handler] = []
        for function in functions:
            kinds, wants_context = _inspect_handler(
                function, options.batch is not None, local_names
            )
            for kind in kinds:
                self._names += [(fmt.codec, kind.name) for fmt in kind.formats]
                decoders = [fmt.decode for fmt in kind.formats]
                self._handlers += [_Handler(decode, function, wants_context) for decode in decoders]
        self._max_messages = options.batch or (256 if options.concurrency == 1 else 1)
        self._free_slots = options.concurrency
        self._tasks: set[asyncio.Task[None]] = set()
        self._in_flight: set[_TakenMessages] = set()
        # No `WeakSet`: another thread may look through them.
        self.deferred_replies: set[weakref.ref[Reply]] = set()
        self._port: Port | None = None
        self._is_stopping = False
        self.node: Node
        self._inbox: _native.Inbox | None = None

    @property
    def names(self) -> set[str]:
        """The names of the messages that it takes."""
        return {name for _, name in self._names}

    def start(self, node: Node, native: _native.Node) -> None:
        """Register the actor, which gets messages from now on."""
        self.node, self._is_stopping, self._free_slots = node, False, self.options.concurrency
        self._port = current() if self.is_async else None
        port = self._port.native if self._port else None
        inbox = native.register(
            self.path, self._names, port, self.options.capacity, _MAX_MAILBOX_BYTES
        )
        self._inbox = inbox
        if self._port is not None and inbox.number is not None:
            self._port.actors[inbox.number] = partial(self._wake, inbox)
            return
        for number in range(self.options.concurrency):
            name = f"tellwire {self.path} {number}"
            threading.Thread(target=self._run_thread, args=(inbox,), name=name, daemon=True).start()

    def stop(self) -> None:
        """End the actor after the message at hand; what waits for it becomes dead letters."""
        self.node._remove(self)
        self.close()

    def close(self) -> None:
        """Close its mailbox, if it has begun."""
        self._is_stopping = True
        if self._inbox is None:
            return
        self._inbox.close()
        if self._port is not None and self._inbox.number is not None:
            self._port.actors.pop(self._inbox.number, None)

    def abandon(self) -> bool:
        """End it now, from whatever thread: senders learn what is left. Return whether there was any."""
        has_unfinished = bool(self._in_flight or (self._inbox and len(self._inbox)))
        self.close()
        for taken in list(self._in_flight):
            taken.abandon()
        for reference in list(self.deferred_replies):
            if (reply := reference()) is not None and reply._letter.is_ask:
                reply._letter.interrupted()
                has_unfinished = True
        return has_unfinished

    def cancel(self) -> None:
        """End what its handlers still do on the event loop."""
        for task in self._tasks:
            task.cancel()

    def _wake(self, inbox: _native.Inbox) -> None:
        if self._free_slots and not self._is_stopping:
            self._free_slots -= 1
            task = asyncio.get_running_loop().create_task(self._run(inbox))
            # The event loop holds tasks weakly.
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _run(self, inbox: _native.Inbox) -> None:
        """Handle what waits, one message after the other."""
        handled, yield_at = 0, time.monotonic() + _TIME_SLICE
        try:
            while not self._is_stopping:
                if self.options.gather and len(inbox) < self._max_messages:
                    await asyncio.sleep(self.options.gather)
                messages = inbox.take(self._max_messages, handled)
                handled = len(messages)
                if not messages:
                    return
                if self._free_slots and len(inbox):
                    self._wake(inbox)
                for call in self._calls(messages):
                    try:
                        call.complete(await call.function(*call.arguments))
                    except asyncio.CancelledError as error:
                        if self._is_stopping:
                            raise
                        call.fail(error)
                    except (GeneratorExit, KeyboardInterrupt):
                        raise
                    except BaseException as error:
                        call.fail(error)
                    if time.monotonic() > yield_at:
                        await asyncio.sleep(0)
                        yield_at = time.monotonic() + _TIME_SLICE
        finally:
            self._free_slots += 1
            inbox.take(0, handled)

    def _run_thread(self, inbox: _native.Inbox) -> None:
        """Do the same on a thread."""
        handled = 0
        while not self._is_stopping:
            messages = inbox.wait(self._max_messages, handled)
            if messages is None:
                return
            handled = self._handle(inbox, messages)
            # An ask whose reply was taken and dropped ends only when nothing holds it.
            del messages
        inbox.take(0, handled)

    def _handle(
        self, inbox: _native.Inbox, messages: list[tuple[int, bytes, _native.Letter]]
    ) -> int:
        """Handle these messages and those that gather behind them; return how many they were."""
        if self.options.gather and len(messages) < self._max_messages:
            gathering = _TakenMessages(messages)
            self._in_flight.add(gathering)
            time.sleep(self.options.gather)
            messages = [*gathering.waiting, *inbox.take(self._max_messages - len(messages), 0)]
            self._in_flight.discard(gathering)
        for call in self._calls(messages):
            try:
                call.complete(call.function(*call.arguments))
            except BaseException as error:
                call.fail(error)
        return len(messages)

    def _calls(self, messages: list[tuple[int, bytes, _native.Letter]]) -> Iterator[_Call]:
        """Read the messages, and yield each call that is to be made."""
        batch: list[Any] = []
        taken, handlers, is_single = (
            _TakenMessages(messages),
            self._handlers,
            self.options.batch is None,
        )
        # One for all messages, which spares an object for each.
        call = _Call()
        self._in_flight.add(taken)
        try:
            for number, payload, letter in taken.waiting:
                if self._is_stopping:
                    letter.unhandled()
                    continue
                if letter.skip_if_expired():
                    continue
                decode, function, wants_context = handlers[number]
                try:
                    message = decode(payload)
                except Exception as error:
                    letter.undecodable(_safe_str(error))
                    continue
                taken.in_progress.append(letter)
                if is_single:
                    call.function, call.letter = function, letter
                    call.context = Context(self, letter) if wants_context else None
                    call.arguments = (message, call.context) if wants_context else (message,)
                    yield call
                    taken.in_progress.pop()
                else:
                    batch.append(message)
            if batch:
                yield _BatchCall(handlers[0].function, batch, taken.in_progress)
        finally:
            self._in_flight.discard(taken)


class _TakenMessages:
    """The messages that an actor has taken at a time."""

    __slots__ = ("in_progress", "waiting")

    def __init__(self, messages: list[tuple[int, bytes, _native.Letter]]) -> None:
        # An iterator gives each to one thread alone.
        self.waiting = iter(messages)
        self.in_progress: list[_native.Letter] = []

    def abandon(self) -> None:
        """Make dead letters of them."""
        for letter in list(self.in_progress):
            letter.interrupted()
        for _, _, letter in self.waiting:
            letter.unhandled()


class _Call:
    """One call of a handler, and who learns what comes of it."""

    __slots__ = ("arguments", "context", "function", "letter")

    function: Callable[..., Any]
    arguments: tuple[object, ...]
    letter: _native.Letter
    context: Context | None

    def complete(self, result: object) -> None:
        """Reply with what the handler has returned."""
        if self.context is not None and self.context._is_reply_taken:
            return
        if result is None:
            self.letter.reply_plain(None)
        else:
            _reply(self.letter, result)

    def fail(self, error: BaseException) -> None:
        """Tell the asker and the log what the handler has raised."""
        _logger.error("an actor has failed", exc_info=error)
        self.letter.fail(_describe(error))


class _BatchCall(_Call):
    """The call of a handler that takes a list."""

    __slots__ = ("_letters",)

    def __init__(
        self, function: Callable[..., Any], messages: list[Any], letters: list[_native.Letter]
    ) -> None:
        self.function, self.arguments, self._letters = function, (messages,), letters

    def complete(self, result: Any) -> None:
        """Reply to each with its part of the list."""
        if isinstance(result, (BaseException, types.CoroutineType)):
            result = [result] * len(self._letters)
        results = [None] * len(self._letters) if result is None else list(result)
        if len(results) != len(self._letters):
            text = f"{len(self._letters)} messages have {len(results)} results: return as many"
            self.fail(ValueError(text))
            return
        for letter, outcome in zip(self._letters, results, strict=True):
            if isinstance(outcome, BaseException):
                letter.fail(_describe(outcome))
                continue
            try:
                _reply(letter, outcome)
            except Exception as error:
                _logger.error("an actor cannot send one reply of a batch", exc_info=error)
                letter.fail(_describe(error))

    def fail(self, error: BaseException) -> None:
        """Tell all askers."""
        _logger.error("an actor has failed with %d messages", len(self._letters), exc_info=error)
        for letter in self._letters:
            letter.fail(_describe(error))


def _reply(letter: _native.Letter, value: object) -> None:
    if value is None:
        letter.reply_plain(None)
        return
    kind = kind_of_value(value)
    if kind is None:
        _reply_non_message(letter, value)
        return
    if not letter.is_ask:
        return
    for attempt, fmt in enumerate(kind.formats, 1):
        if letter.reply(fmt.wire_name, fmt.encode(value), attempt == len(kind.formats)):
            return


def _reply_non_message(letter: _native.Letter, value: object) -> None:
    """Reply with what is no message, unless it shows that the work has failed or has not begun."""
    if isinstance(value, BaseException):
        _logger.error("an actor has failed", exc_info=value)
        letter.fail(_describe(value))
        return
    if isinstance(value, _LAZY_TYPES):
        text = f"it has returned a {type(value).__name__}, which nobody runs: it needs `async def` "
        text += "and `await`, also in a decorator, and no `yield`"
    elif letter.reply_plain(value):
        return
    else:
        text = f"{type(value).__name__} is no reply: return a class that is a `@message`"
    _logger.error("an actor cannot reply: %s", text)
    letter.fail(f"MessageError: {text}")


def _describe(error: BaseException) -> str:
    text = _safe_str(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _safe_str(value: object) -> str:
    """Return words that can be sent, whatever the object makes of that."""
    try:
        return str(value).encode(errors="backslashreplace").decode()
    except Exception:
        return "its words cannot be had"


def _functions(handler: Any) -> list[Callable[..., Any]]:
    """Return a function, or the methods of an object that handle messages."""
    if inspect.isroutine(handler) or inspect.isfunction(handler):
        return [handler]
    if isinstance(handler, type):
        raise MessageError(f"{handler.__name__} is a class: give an object, `{handler.__name__}()`")
    names = (name for name in dir(type(handler)) if not name.startswith("__"))
    methods = [getattr(handler, name) for name in names if _is_marked(getattr(type(handler), name))]
    if methods:
        return methods
    if callable(handler):
        return [handler.__call__]
    raise MessageError(f"{handler!r} handles nothing: mark its methods with `@tellwire.on`")


def _is_marked(attribute: object) -> bool:
    return getattr(attribute, "_tellwire_on", False) is True


def _inspect_handler(
    function: Callable[..., Any], is_batch: bool, local_names: dict[str, Any]
) -> tuple[list[Kind], bool]:
    """Return the types of messages that a handler takes, and whether it wants a context."""
    name = getattr(function, "__name__", repr(function))
    unbound = getattr(function, "__func__", function)
    try:
        hints = typing.get_type_hints(unbound, localns=local_names)
    except NameError as error:
        raise MessageError(f"{name}: {error}") from error
    parameters = [parameter.name for parameter in inspect.signature(function).parameters.values()]
    annotation = hints.get(parameters[0]) if parameters else None
    if annotation is None:
        raise MessageError(f"{name} has to say what it takes: `def {name}(message: Text)`")
    if is_batch:
        if typing.get_origin(annotation) is not list:
            raise MessageError(f"{name} gets a list: `def {name}(messages: list[Text])`")
        (annotation,) = typing.get_args(annotation)
    elif typing.get_origin(annotation) is list:
        raise MessageError(f"{name} gets one message at a time, unless the actor has a `batch`")
    wants_context = len(parameters) > 1 and hints.get(parameters[1]) is Context
    # Of what is called: a decorator may bring the others.
    outer_signature = inspect.signature(function, follow_wrapped=False)
    for extra in list(outer_signature.parameters.values())[1 + wants_context :]:
        if extra.default is extra.empty and extra.kind not in _VARIADIC:
            text = f"{name} gets nothing for `{extra.name}`: only a `tellwire.Context` may follow"
            raise MessageError(text)
    if wants_context and is_batch:
        raise MessageError(f"{name} gets a list, and no `Context`")
    return kinds_of(annotation), wants_context


_VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
_LAZY_TYPES: tuple[type, ...] = (types.CoroutineType, types.GeneratorType, types.AsyncGeneratorType)
_MAX_MAILBOX_BYTES = 8 * 1024 * 1024
_TIME_SLICE = 0.005
"""Seconds after which others on the event loop have their turn."""
