"""Actors: dispatch of messages from a Rust mailbox to Python handlers."""

from __future__ import annotations

import asyncio
import contextvars
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

from tellwire import _native
from tellwire._calls import BatchCall, Call
from tellwire._context import Context
from tellwire._decode_errors import without_values
from tellwire._errors import MessageError
from tellwire._gate import current_runner
from tellwire._handlers import Handler, Shape, choose_handlers, functions_of, inspect_handler
from tellwire._messages import kind_of
from tellwire._port import TIME_SLICE, Port, current, wait, wait_blocking
from tellwire._replies import Reply, stream, stream_blocking
from tellwire._stalls import WatchedCoroutines, WatchedThreads
from tellwire._states import encode_checked
from tellwire._timers import Tick, Timers

if TYPE_CHECKING:
    from tellwire._node import Node

_Messages = list[tuple[int | None, bytes, _native.Letter]]
"""Messages from the mailbox, each as the index of its wire name, its payload and its envelope.

A message without an index stands for the next tick of a timer.
"""


@dataclass
class ActorOptions:
    """The path and execution settings of an actor, as described in `Node.actor`."""

    path: str
    group: str | None = None
    batch: int | None = None
    gather: float = 0.0
    concurrency: int = 1
    capacity: int = 1024
    max_bytes: int | None = None

    def __post_init__(self) -> None:
        if not isinstance(self.path, str):
            raise TypeError('an actor requires a path, as in `@node.actor("/user/embed")`')
        if self.max_bytes is None:
            self.max_bytes = _MAILBOX_BYTES if self.batch is None else _BATCH_MAILBOX_BYTES
        for name in ("batch", "concurrency", "capacity", "max_bytes"):
            value = getattr(self, name)
            if (value is not None or name != "batch") and not (
                isinstance(value, int) and value >= 1
            ):
                raise ValueError(f"invalid {name} {value!r}; expected an integer of at least 1")
        if not 0 <= self.gather <= _MAX_GATHER_SECONDS:
            text = f"invalid gather {self.gather!r}; expected 0 to {_MAX_GATHER_SECONDS} seconds"
            raise ValueError(text)
        if self.group is not None and not 1 <= len(self.group.encode()) <= _MAX_GROUP_BYTES:
            raise ValueError(f"invalid group name; expected 1 to {_MAX_GROUP_BYTES} bytes")
        self.capacity = max(self.capacity, self.batch or 0)


class Actor:
    """A mailbox in Rust, together with the Python functions that handle the messages."""

    streams_take_slots = True
    """Whether open streams count towards `concurrency`."""

    def __init__(
        self,
        options: ActorOptions,
        handler: Any,
        local_names: dict[str, Any],
        shape: Shape | None = None,
    ) -> None:
        self.options, self.path = options, options.path
        self.handler_name = getattr(handler, "__name__", type(handler).__name__)
        shape = shape or Shape(Context, is_batch=options.batch is not None)
        self.handlers = [
            inspect_handler(each, shape, local_names) for each in functions_of(handler)
        ]
        self.is_async = self.handlers[0].is_async
        if any(each.is_async != self.is_async for each in self.handlers):
            raise MessageError(f"{handler!r}: handlers must be all `def` or all `async def`")
        self._names: list[tuple[str, str]] = []
        self._routes: list[tuple[Callable[[bytes], Any], Handler]] = []
        for kind, each in choose_handlers(self.handler_name, self.handlers):
            self._names += [(fmt.codec, kind.name) for fmt in kind.formats]
            self._routes += [(fmt.decode, each) for fmt in kind.formats]
        self._max_messages = options.batch or (256 if options.concurrency == 1 else 1)
        self._free_slots = options.concurrency
        self._tasks: set[asyncio.Task[None]] = set()
        self._tasks_without_slot: set[object] = set()
        self._in_flight: set[_TakenMessages] = set()
        # Not a `WeakSet`, because another thread may iterate over the set during shutdown.
        self.deferred_replies: set[weakref.ref[Reply]] = set()
        self.timers = Timers()
        self._ticks: deque[Tick] = deque()
        self._threads: set[object] = set()
        self.watched_threads: list[WatchedThreads | WatchedCoroutines] = []
        self.streams: set[Call] = set()
        """The open streams that have given up their slots."""
        self._port: Port | None = None
        self._is_stopping = False
        self.node: Node
        self._inbox: _native.Inbox | None = None

    @property
    def names(self) -> set[str]:
        """The manifests of the messages that the actor accepts."""
        return {name for _, name in self._names}

    def check_declarations(self) -> None:
        """Raise `MessageError` if the handler needs a class that is still undeclared."""

    def start(self, node: Node, native: _native.Node) -> None:
        """Register the mailbox, and start handling messages on the event loop or on threads."""
        self.node, self._is_stopping, self._free_slots = node, False, self.options.concurrency
        self._ticks.clear()
        # A task that was cancelled before its first step has not removed itself.
        self._tasks = {task for task in self._tasks if not task.done()}
        # The caller may be the handler of a request, whose variables must not reach this actor.
        self._variables = node._variables if self.is_async else contextvars.Context()
        self._port = current() if self.is_async else None
        self._inbox = inbox = self._register(native, self._port.native if self._port else None)
        if self._port is not None and inbox.number is not None:
            self._port.actors[inbox.number] = partial(self._wake, inbox)
            return
        self._threads = set()
        for _ in range(self.options.concurrency):
            self._start_thread(inbox)

    def _start_thread(self, inbox: _native.Inbox) -> None:
        name = f"tellwire {self.path} {len(self._threads)}"
        thread = threading.Thread(target=self._run_thread, args=(inbox,), name=name, daemon=True)
        self._threads.add(thread)
        thread.start()

    def is_waiting_for_caller(self) -> bool:
        """Return whether the calling code occupies the only slot of the actor."""
        runner = current_runner()
        return self.options.concurrency == 1 and (runner in self._tasks or runner in self._threads)

    def _register(self, native: _native.Node, port: _native.Port | None) -> _native.Inbox:
        return native.register(self.path, self._names, port, self.options)

    def start_timer(
        self, name: str, message: object, after: float | None, every: float | None
    ) -> None:
        """Start a timer that sends `message` to this actor."""
        if kind_of(message).name not in self.names:
            raise MessageError(f"{self.path} does not accept {type(message).__name__}")
        kind, inbox = kind_of(message), self._inbox
        fmt = kind.formats[0]
        route = self._names.index((fmt.codec, kind.name))

        async def tick() -> None:
            assert inbox is not None
            due = Tick(
                route, encode_checked(message)[1], partial(self.timers.is_running, name, tick)
            )
            self._ticks.append(due)
            inbox.push_tick()
            # Waiting for the handler keeps ticks from piling up.
            await asyncio.wrap_future(due.handled)

        if not self._is_stopping and not self.node._is_shutting_down:
            self.timers.start(self.node._timer_loop(), name, tick, after, every)

    def stop(self) -> None:
        """Unregister the actor and close the mailbox. The current message is still completed."""
        self.node._remove(self)
        self.close()

    def close(self) -> None:
        """Close the mailbox, if the actor has started. Queued messages become dead letters."""
        self._is_stopping = True
        self.timers.cancel_all()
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
        for task in list(self._tasks):
            task.cancel()

    def _wake(self, inbox: _native.Inbox) -> None:
        """Start a task to process the mailbox, unless the concurrency limit has been reached."""
        if self._free_slots and not self._is_stopping:
            self._free_slots -= 1
            task = asyncio.get_running_loop().create_task(self._run(inbox))
            # Keep a strong reference, because the event loop holds only weak references to tasks.
            # The task removes itself, since a callback would cost an iteration of the event loop.
            self._tasks.add(task)

    def _free_slot(self, task: asyncio.Task[None]) -> None:
        """Let another task take over from one whose handler is stuck."""
        if self._inbox is not None and not self._is_stopping:
            self._tasks_without_slot.add(task)
            task.add_done_callback(self._tasks_without_slot.discard)
            self._free_slots += 1
            self._wake(self._inbox)

    async def _run(self, inbox: _native.Inbox) -> None:
        """Handle queued messages sequentially on the event loop, until the mailbox is empty."""
        handled, yield_at, has_slot = 0, time.monotonic() + TIME_SLICE, True
        task = asyncio.current_task()
        try:
            # An eager task begins within `_wake`, and would start the next task on the same stack.
            if task not in self._tasks:
                await asyncio.sleep(0)
            while has_slot and task not in self._tasks_without_slot and not self._is_stopping:
                if self.options.gather and 0 < len(inbox) < self._max_messages:
                    await wait(inbox.gather, self._max_messages, timedelta(0, self.options.gather))
                messages = inbox.take(self._max_messages, handled)
                handled = len(messages)
                if not messages:
                    return
                if self._free_slots and len(inbox):
                    self._wake(inbox)
                for call in self._calls(messages):
                    try:
                        result = await call.invoke()
                        if call.complete(result):
                            has_slot = self.streams_take_slots
                            with self._streaming(inbox, call):
                                hint = call.handler.reply_type
                                await stream(call.letter, result, hint, call.in_context)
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
                        yield_at = time.monotonic() + TIME_SLICE
        finally:
            self._free_slots += has_slot and task not in self._tasks_without_slot
            self._tasks.discard(task)
            if handled:
                inbox.take(0, handled)

    def _run_thread(self, inbox: _native.Inbox) -> None:
        """Handle messages sequentially on the current thread, until the actor stops."""
        handled, thread = 0, threading.current_thread()
        while thread in self._threads and not self._is_stopping:
            messages = inbox.wait(self._max_messages, handled)
            if messages is None:
                return
            handled = self._handle(inbox, messages)
            # Release the envelopes before blocking again. If a handler took and dropped a reply
            # handle, the ask fails only when the last reference to the envelope is gone.
            del messages
        inbox.take(0, handled)

    def _handle(self, inbox: _native.Inbox, messages: _Messages) -> int:
        """Handle `messages` and any further messages that arrive during the `gather` delay.

        Return the total number of messages.
        """
        missing = self._max_messages - len(messages)
        if self.options.gather and missing:
            gathering = _TakenMessages(messages)
            self._in_flight.add(gathering)
            wait_blocking(inbox.gather, missing, timedelta(0, self.options.gather))
            messages = [*gathering.waiting, *inbox.take(missing, 0)]
            self._in_flight.discard(gathering)
        for call in self._calls(messages):
            try:
                result = call.invoke()
                if call.complete(result):
                    with self._streaming(inbox, call):
                        hint = call.handler.reply_type
                        call.in_context(stream_blocking, call.letter, result, hint)
            except BaseException as error:
                call.fail(error)
        return len(messages)

    @contextmanager
    def _streaming(self, inbox: _native.Inbox, call: Call) -> Iterator[None]:
        """Run a stream. Unless streams take slots, another task or thread takes over the slot."""
        try:
            if not self.streams_take_slots:
                self.streams.add(call)
                if self.is_async:
                    self._free_slots += 1
                    self._wake(inbox)
                else:
                    self._start_thread(inbox)
                    self._threads.discard(threading.current_thread())
            yield
        finally:
            self.streams.discard(call)
        call.finish()

    def _calls(self, messages: _Messages) -> Iterator[Call]:
        """Decode the messages and yield the handler calls: a call per message, or batch calls.

        A batch consists of consecutive messages for the same handler, which preserves their order.
        """
        taken, routes, is_single = _TakenMessages(messages), self._routes, not self.options.batch
        runs: list[tuple[Handler, list[Any], list[_native.Letter]]] = []
        ticks: list[Tick] = []
        # Reuse a single object, to avoid an allocation per message.
        call = Call(self.node)
        self._in_flight.add(taken)
        try:
            for number, payload, letter in taken.waiting:
                if self._is_stopping:
                    letter.unhandled()
                    continue
                if letter.skip_if_cancelled():
                    continue
                if number is None:
                    ticks.append(tick := self._ticks.popleft())
                    if not tick.is_wanted():
                        continue
                    number, payload = tick.route, tick.payload
                decode, handler = routes[number]
                try:
                    message = decode(payload)
                except Exception as error:
                    letter.undecodable(without_values(error))
                    continue
                taken.in_progress.append(letter)
                if is_single:
                    call.handler, call.letter = handler, letter
                    if prepared := self._prepare(call, message):
                        yield prepared
                    taken.in_progress.pop()
                    continue
                if not runs or runs[-1][0] is not handler:
                    runs.append((handler, [], []))
                runs[-1][1].append(message)
                runs[-1][2].append(letter)
            for handler, batch, letters in runs:
                yield BatchCall(handler, batch, letters, self._variables.copy())
                del taken.in_progress[: len(letters)]
        finally:
            self._in_flight.discard(taken)
            for tick in ticks:
                tick.finish()

    def _prepare(self, call: Call, message: object) -> Call | None:
        """Set the arguments of a call. Return `None` if the message has failed instead."""
        call.variables = self._variables.copy()
        if call.handler.wants_context:
            call.context = Context(self, call.letter)
            call.arguments = (message, call.context)
        else:
            call.context, call.arguments = None, (message,)
        if (tracing := self.node._tracing) and (parent := call.letter.trace):
            attributes = {"tellwire.path": self.path, "tellwire.manifest": kind_of(message).name}
            enter = partial(tracing.span, f"receive {self.path}", parent, attributes)
            function = tracing.within(enter, call.handler.function, is_async=self.is_async)
            call.handler = call.handler._replace(function=function)
        return call


class _TakenMessages:
    """Messages taken from the mailbox together, tracked so that a shutdown can abandon them."""

    __slots__ = ("in_progress", "waiting")

    def __init__(self, messages: _Messages) -> None:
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


_MAILBOX_BYTES = 8 * 1024 * 1024
_BATCH_MAILBOX_BYTES = 256 * 1024 * 1024
"""The default size of a batch handler's mailbox, which must hold a whole batch of images."""
_MAX_GATHER_SECONDS = 3600
_MAX_GROUP_BYTES = 512
