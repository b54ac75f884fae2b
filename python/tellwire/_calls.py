"""Calls: a single invocation of a handler, and the reporting of its outcome."""

from __future__ import annotations

import logging
import types
from collections.abc import Callable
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

    __slots__ = ("arguments", "context", "handler", "letter", "node")

    handler: Handler
    arguments: tuple[object, ...]
    letter: _native.Letter
    context: MessageContext | None

    def __init__(self, node: Node) -> None:
        self.node = node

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
        return function(*arguments)

    def finish(self) -> None:
        """End the stream after its last item."""
        self.letter.finish()

    def fail(self, error: BaseException) -> None:
        """Log the handler's exception, and fail the ask."""
        fail(self.letter, error)


class BatchCall(Call):
    """An invocation of a handler that takes a list of messages."""

    __slots__ = ("_letters",)

    def __init__(
        self, handler: Handler, messages: list[Any], letters: list[_native.Letter]
    ) -> None:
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
