"""Calls: a single invocation of a handler, and the reporting of its outcome."""

from __future__ import annotations

import logging
import types
from collections.abc import Awaitable, Callable, Generator
from contextvars import Context
from typing import TYPE_CHECKING, Any

from tellwire import _native
from tellwire._errors import describe
from tellwire._handlers import Handler
from tellwire._messages import MESSAGE_CLASSES
from tellwire._replies import GENERATORS, fail, send_value

if TYPE_CHECKING:
    from tellwire._context import MessageContext
    from tellwire._node import Node

_logger = logging.getLogger("tellwire")


class Call:
    """A handler invocation, with the envelope through which the outcome is reported."""

    __slots__ = ("arguments", "context", "handler", "letter", "node", "variables")

    handler: Handler
    arguments: tuple[object, ...]
    letter: _native.Letter
    context: MessageContext | None
    variables: Context
    """The context variables of this call, which no other call sees."""

    def __init__(self, node: Node) -> None:
        self.node = node

    def invoke(self) -> Any:
        """Call the handler. The result of an `async def` handler has to be awaited."""
        result = self.variables.run(self.handler.function, *self.arguments)
        return _await_in(self.variables, result) if self.handler.is_async else result

    def complete(self, result: object) -> bool:
        """Reply with the handler's return value, unless the handler took the reply handle.

        Return whether the value is a generator whose items are now to be streamed.
        """
        if self.context is not None and self.context._is_reply_taken:
            return False
        if result is None:
            self.letter.reply_plain(None)
            return False
        if isinstance(result, BaseException):
            raise result
        # A tell has no reply. Any other result may be a mistake, such as a coroutine.
        if type(result) in MESSAGE_CLASSES and not self.letter.is_ask:
            return False
        streamable = GENERATORS if self.handler.is_async else types.GeneratorType
        if isinstance(result, streamable) and self.letter.open_stream(self.node._running):
            return True
        send_value(self.letter, result, self.handler.reply_type)
        return False

    def in_context(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Call a function with the handler's context variables, to run or start its stream."""
        return self.variables.run(function, *arguments)

    def finish(self) -> None:
        """End the stream after its last item."""
        self.letter.finish()

    def fail(self, error: BaseException) -> None:
        """Log the handler's exception, and fail the ask."""
        self.variables.run(fail, self.letter, error)


class BatchCall(Call):
    """An invocation of a handler that takes a list of messages."""

    __slots__ = ("_letters",)

    def __init__(
        self,
        handler: Handler,
        messages: list[Any],
        letters: list[_native.Letter],
        variables: Context,
    ) -> None:
        self.variables = variables
        self.handler, self.arguments, self._letters = handler, (messages,), letters

    def complete(self, result: Any) -> bool:
        """Reply to each message with the corresponding element of the returned list."""
        if isinstance(result, (BaseException, types.CoroutineType, types.AsyncGeneratorType)):
            result = [result] * len(self._letters)
        results = [None] * len(self._letters) if result is None else list(result)
        if len(results) != len(self._letters):
            text = f"batch handler returned {len(results)} results; expected {len(self._letters)}"
            raise ValueError(text)
        for letter, outcome in zip(self._letters, results, strict=True):
            if isinstance(outcome, BaseException):
                letter.fail(describe(outcome))
                continue
            try:
                send_value(letter, outcome, self.handler.reply_type)
            except Exception as error:
                _logger.error("failed to send a reply from a batch handler", exc_info=error)
                letter.fail(describe(error))
        return False

    def fail(self, error: BaseException) -> None:
        """Log the handler's exception, and fail every ask in the batch."""
        _logger.error(
            "actor handler failed on a batch of %d messages", len(self._letters), exc_info=error
        )
        for letter in self._letters:
            letter.fail(describe(error))


@types.coroutine
def _await_in(variables: Context, awaitable: Awaitable[Any]) -> Generator[Any, Any, Any]:
    """Await with other context variables, but without the cost of a further task."""
    steps = awaitable.__await__()
    error: BaseException | None = None
    while True:
        try:
            awaited = (
                variables.run(next, steps) if error is None else variables.run(steps.throw, error)
            )
        except StopIteration as stop:
            return stop.value
        finally:
            error = None
        try:
            yield awaited
        except BaseException as thrown:
            error = thrown
