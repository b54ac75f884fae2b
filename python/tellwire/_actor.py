"""Actors: dispatch of messages from a Rust mailbox to Python handlers."""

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
    """Mark a method as a message handler, for an object passed to `Node.spawn`.

    The annotation of the first parameter after `self` selects the accepted message types. The
    marked methods of an object must be all `def` or all `async def`.
    """
    method.__dict__["_tellwire_on"] = True
    return method


class Reply:
    """A handle for answering an ask after the handler has returned.

    `Context.take_reply` returns the handle. Only the first call of `send` or `fail` has an effect,
    and neither method has an effect if the message was a tell. Dropping an unused handle fails the
    ask with the reason `no_reply`.
    """

    def __init__(self, letter: _native.Letter) -> None:
        self._letter = letter

    def send(self, value: object = None) -> None:
        """Send `value` as the reply.

        The value may be a declared message, `None`, a `bool`, an `int`, a `float` or a `str`. An
        exception or a value of any other type is logged, and the caller receives `ActorFailed`. For
        a journal record, a reply acknowledges the record.

        Raises:
            TellError: The reply could not be queued, for example because the caller does not accept
                the reply's type.
        """
        _reply(self._letter, value)

    def fail(self, why: object) -> None:
        """Fail the ask, so that the caller receives `ActorFailed` with the message `str(why)`."""
        self._letter.fail(_safe_str(why))


class Context:
    """The metadata of the current message, and control over the actor.

    A handler receives a context if the handler's second parameter is annotated with `Context`.
    Batch handlers cannot receive a context.
    """

    def __init__(self, actor: Actor, letter: _native.Letter) -> None:
        self._actor, self._letter = actor, letter
        self._is_reply_taken = False

    @property
    def node(self) -> Node:
        """The node that hosts the actor."""
        return self._actor.node

    @property
    def path(self) -> str:
        """The actor's full path, including the node's address."""
        return self.node.address + self._actor.path

    @property
    def sender(self) -> Ref | None:
        """A reference to the sending actor, or `None` if the message names no sender."""
        path = self._letter.sender
        return self.node.resolve(path) if path else None

    @property
    def is_ask(self) -> bool:
        """Whether a caller is waiting for a reply, or a journal for an acknowledgment."""
        return self._letter.is_ask

    def take_reply(self) -> Reply:
        """Return a handle for replying later. The handler's return value is then ignored."""
        self._is_reply_taken = True
        reply, deferred_replies = Reply(self._letter), self._actor.deferred_replies
        deferred_replies.add(weakref.ref(reply, deferred_replies.discard))
        return reply

    def stop(self) -> None:
        """Stop the actor after the current message. Queued messages become dead letters."""
        self._actor.stop()


class _Handler(NamedTuple):
    """The decoder and the handler function for a manifest in a given format."""

    decode: Callable[[bytes], Any]
    function: Callable[..., Any]
    wants_context: bool


class ActorOptions(NamedTuple):
    """The path and execution settings of an actor, as described in `Node.actor`."""

    path: str
    group: str | None = None
    batch: int | None = None
    gather: float = 0.0
    concurrency: int = 1
    capacity: int = 1024


class Actor:
    """A mailbox in Rust, together with the Python functions that handle the messages."""

    def __init__(self, options: ActorOptions, handler: Any, local_names: dict[str, Any]) -> None:
        self.options, self.path = options, options.path
        self.handler_name = getattr(handler, "__name__", type(handler).__name__)
        functions = _functions(handler)
        self.is_async = any(inspect.iscoroutinefunction(function) for function in functions)
        if self.is_async and not all(
            inspect.iscoroutinefunction(function) for function in functions
        ):
            raise MessageError(f"{handler!r}: handlers must be all `def` or all `async def`")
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
        # Not a `WeakSet`, because another thread may iterate over the set during shutdown.
        self.deferred_replies: set[weakref.ref[Reply]] = set()
        self._port: Port | None = None
        self._is_stopping = False
        self.node: Node
        self._inbox: _native.Inbox | None = None

    @property
    def names(self) -> set[str]:
        """The manifests of the messages that the actor accepts."""
        return {name for _, name in self._names}

    def start(self, node: Node, native: _native.Node) -> None:
        """Register the mailbox, and start handling messages on the event loop or on threads."""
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
        """Unregister the actor and close the mailbox. The current message is still completed."""
        self.node._remove(self)
        self.close()

    def close(self) -> None:
        """Close the mailbox, if the actor has started. Queued messages become dead letters."""
        self._is_stopping = True
        if self._inbox is None:
            return
        self._inbox.close()
        if self._port is not None and self._inbox.number is not None:
            self._port.actors.pop(self._inbox.number, None)

    def abandon(self) -> bool:
        """Close the mailbox, and report all unfinished messages to their senders.

        Return whether any message was unfinished. This method may be called from any thread.
        """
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
        """Cancel the handlers that are still running on the event loop."""
        for task in self._tasks:
            task.cancel()

    def _wake(self, inbox: _native.Inbox) -> None:
        """Start a task to process the mailbox, unless the concurrency limit has been reached."""
        if self._free_slots and not self._is_stopping:
            self._free_slots -= 1
            task = asyncio.get_running_loop().create_task(self._run(inbox))
            # Keep a strong reference, because the event loop holds only weak references to tasks.
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _run(self, inbox: _native.Inbox) -> None:
        """Handle queued messages sequentially on the event loop, until the mailbox is empty."""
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
        """Handle messages sequentially on the current thread, until the actor stops."""
        handled = 0
        while not self._is_stopping:
            messages = inbox.wait(self._max_messages, handled)
            if messages is None:
                return
            handled = self._handle(inbox, messages)
            # Release the envelopes before blocking again. If a handler took and dropped a reply
            # handle, the ask fails only when the last reference to the envelope is gone.
            del messages
        inbox.take(0, handled)

    def _handle(
        self, inbox: _native.Inbox, messages: list[tuple[int, bytes, _native.Letter]]
    ) -> int:
        """Handle `messages` and any further messages that arrive during the `gather` delay.

        Return the total number of messages.
        """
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
        """Decode the messages and yield the handler calls: a call per message, or a batch call."""
        batch: list[Any] = []
        taken, handlers, is_single = (
            _TakenMessages(messages),
            self._handlers,
            self.options.batch is None,
        )
        # Reuse a single object, to avoid an allocation per message.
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
    """Messages taken from the mailbox together, tracked so that a shutdown can abandon them."""

    __slots__ = ("in_progress", "waiting")

    def __init__(self, messages: list[tuple[int, bytes, _native.Letter]]) -> None:
        # A shared iterator yields each message to exactly one thread, so a message is never both
        # handled and reported as unhandled.
        self.waiting = iter(messages)
        self.in_progress: list[_native.Letter] = []

    def abandon(self) -> None:
        """Fail the asks in progress, and report all other unfinished messages as dead letters."""
        for letter in list(self.in_progress):
            letter.interrupted()
        for _, _, letter in self.waiting:
            letter.unhandled()


class _Call:
    """A handler invocation, with the envelope through which the outcome is reported."""

    __slots__ = ("arguments", "context", "function", "letter")

    function: Callable[..., Any]
    arguments: tuple[object, ...]
    letter: _native.Letter
    context: Context | None

    def complete(self, result: object) -> None:
        """Reply with the handler's return value, unless the handler took the reply handle."""
        if self.context is not None and self.context._is_reply_taken:
            return
        if result is None:
            self.letter.reply_plain(None)
        else:
            _reply(self.letter, result)

    def fail(self, error: BaseException) -> None:
        """Log the handler's exception, and fail the ask."""
        _logger.error("actor handler failed", exc_info=error)
        self.letter.fail(_describe(error))


class _BatchCall(_Call):
    """An invocation of a handler that takes a list of messages."""

    __slots__ = ("_letters",)

    def __init__(
        self, function: Callable[..., Any], messages: list[Any], letters: list[_native.Letter]
    ) -> None:
        self.function, self.arguments, self._letters = function, (messages,), letters

    def complete(self, result: Any) -> None:
        """Reply to each message with the corresponding element of the returned list."""
        if isinstance(result, (BaseException, types.CoroutineType)):
            result = [result] * len(self._letters)
        results = [None] * len(self._letters) if result is None else list(result)
        if len(results) != len(self._letters):
            text = f"batch handler returned {len(results)} results; expected {len(self._letters)}"
            self.fail(ValueError(text))
            return
        for letter, outcome in zip(self._letters, results, strict=True):
            if isinstance(outcome, BaseException):
                letter.fail(_describe(outcome))
                continue
            try:
                _reply(letter, outcome)
            except Exception as error:
                _logger.error("failed to send a reply from a batch handler", exc_info=error)
                letter.fail(_describe(error))

    def fail(self, error: BaseException) -> None:
        """Log the handler's exception, and fail every ask in the batch."""
        _logger.error(
            "actor handler failed on a batch of %d messages", len(self._letters), exc_info=error
        )
        for letter in self._letters:
            letter.fail(_describe(error))


def _reply(letter: _native.Letter, value: object) -> None:
    """Reply with `value`, using the first format that the caller accepts."""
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
    """Reply with a primitive value, or fail the ask for a value of any other type.

    A returned exception means that the handler failed, and a returned coroutine or generator means
    that the handler's body never ran. Neither value may acknowledge a journal record, so both are
    checked first.
    """
    if isinstance(value, BaseException):
        _logger.error("actor handler failed", exc_info=value)
        letter.fail(_describe(value))
        return
    if isinstance(value, _LAZY_TYPES):
        text = f"handler returned an object of type {type(value).__name__}, which is never run; "
        text += "use `async def` and `await`, including in decorators, and do not use `yield`"
    elif letter.reply_plain(value):
        return
    else:
        text = (
            f"invalid reply type {type(value).__name__}; return an instance of a `@message` class"
        )
    _logger.error("actor returned an invalid reply: %s", text)
    letter.fail(f"MessageError: {text}")


def _describe(error: BaseException) -> str:
    """Format an exception as `Type: message`, for transmission to the caller."""
    text = _safe_str(error)
    return f"{type(error).__name__}: {text}" if text else type(error).__name__


def _safe_str(value: object) -> str:
    """Return `str(value)` as valid UTF-8, or a placeholder if `__str__` raises."""
    try:
        return str(value).encode(errors="backslashreplace").decode()
    except Exception:
        return "<str() failed>"


def _functions(handler: Any) -> list[Callable[..., Any]]:
    """Return the handler functions: `handler` itself, or the object's marked methods."""
    if inspect.isroutine(handler) or inspect.isfunction(handler):
        return [handler]
    if isinstance(handler, type):
        raise MessageError(
            f"{handler.__name__} is a class; pass an instance, such as `{handler.__name__}()`"
        )
    names = (name for name in dir(type(handler)) if not name.startswith("__"))
    methods = [getattr(handler, name) for name in names if _is_marked(getattr(type(handler), name))]
    if methods:
        return methods
    if callable(handler):
        return [handler.__call__]
    raise MessageError(f"{handler!r} has no handlers; mark handler methods with `@tellwire.on`")


def _is_marked(attribute: object) -> bool:
    return getattr(attribute, "_tellwire_on", False) is True


def _inspect_handler(
    function: Callable[..., Any], is_batch: bool, local_names: dict[str, Any]
) -> tuple[list[Kind], bool]:
    """Return the message types that a handler accepts, and whether the handler takes a context.

    Raise `MessageError` if the signature is invalid.
    """
    name = getattr(function, "__name__", repr(function))
    unbound = getattr(function, "__func__", function)
    try:
        hints = typing.get_type_hints(unbound, localns=local_names)
    except NameError as error:
        raise MessageError(f"{name}: {error}") from error
    parameters = [parameter.name for parameter in inspect.signature(function).parameters.values()]
    annotation = hints.get(parameters[0]) if parameters else None
    if annotation is None:
        raise MessageError(
            f"{name} must annotate the message parameter, as in `def {name}(message: Text)`"
        )
    if is_batch:
        if typing.get_origin(annotation) is not list:
            raise MessageError(
                f"batch handler {name} must take a list, as in `def {name}(messages: list[Text])`"
            )
        (annotation,) = typing.get_args(annotation)
    elif typing.get_origin(annotation) is list:
        raise MessageError(f"{name} takes a list, which requires the `batch` option")
    wants_context = len(parameters) > 1 and hints.get(parameters[1]) is Context
    # Check the outermost signature, because a decorator may supply the remaining arguments.
    outer_signature = inspect.signature(function, follow_wrapped=False)
    for extra in list(outer_signature.parameters.values())[1 + wants_context :]:
        if extra.default is extra.empty and extra.kind not in _VARIADIC:
            text = f"{name} has an unexpected parameter `{extra.name}`; "
            text += "only a `tellwire.Context` may follow the message"
            raise MessageError(text)
    if wants_context and is_batch:
        raise MessageError(f"batch handler {name} cannot take a `Context`")
    return kinds_of(annotation), wants_context


_VARIADIC = (inspect.Parameter.VAR_POSITIONAL, inspect.Parameter.VAR_KEYWORD)
_LAZY_TYPES: tuple[type, ...] = (types.CoroutineType, types.GeneratorType, types.AsyncGeneratorType)
_MAX_MAILBOX_BYTES = 8 * 1024 * 1024
_TIME_SLICE = 0.005
"""The time, in seconds, after which a busy actor yields to other tasks on the event loop."""
