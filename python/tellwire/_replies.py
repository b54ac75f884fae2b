"""Replies: sending a handler's return value, or the items of its generator, to the caller."""

from __future__ import annotations

import asyncio
import logging
import time
import types
from collections.abc import AsyncGenerator, Callable, Generator, Sequence
from contextlib import aclosing, closing
from typing import Any

from tellwire import _native
from tellwire._errors import MessageError, describe, safe_str
from tellwire._formats import Format, is_numpy
from tellwire._messages import kind_of_value
from tellwire._paths import encode_path
from tellwire._port import TIME_SLICE, wait, wait_blocking
from tellwire._values import Err, Ok, composite_formats

_logger = logging.getLogger("tellwire")
GENERATORS: tuple[type, ...] = (types.GeneratorType, types.AsyncGeneratorType)


class Reply:
    """A handle for answering an ask after the handler has returned.

    `Context.take_reply` returns the handle. Only the first call of `send` or `fail` has an effect,
    and neither method has an effect if the message was a tell. Dropping an unused handle fails the
    ask with the reason `no_reply`.
    """

    def __init__(self, letter: _native.Letter) -> None:
        self._letter = letter

    @property
    def is_cancelled(self) -> bool:
        """Whether the caller has stopped waiting."""
        return self._letter.is_cancelled

    def send(self, value: object = None) -> None:
        """Send `value` as the reply.

        The value may be anything that a handler may return, except a generator. An exception or an
        invalid value is logged, and the caller receives `ActorFailed`. For a journal record, a
        reply acknowledges the record.

        Raises:
            TellError: The reply could not be queued, for example because the caller does not accept
                the reply's type.
        """
        if isinstance(value, BaseException):
            fail(self._letter, value)
            return
        try:
            send_value(self._letter, value, None)
        except MessageError as error:
            fail(self._letter, error)

    def fail(self, why: object) -> None:
        """Fail the ask, so that the caller receives `ActorFailed` with the message `str(why)`."""
        self._letter.fail(safe_str(why))


def fail(letter: _native.Letter, error: BaseException) -> None:
    """Log a handler's exception, and fail its ask or stream."""
    _logger.error("actor handler failed", exc_info=error)
    letter.fail(describe(error))


def send_value(letter: _native.Letter, value: Any, hint: Any) -> None:
    """Send a reply, or the next item of a stream, in the first format that the caller accepts.

    `hint` is the declared type of the value, if any. Raise `MessageError` for an invalid value.
    """
    formats: Sequence[Format]
    if kind := kind_of_value(value):
        formats = kind.formats if letter.is_ask else ()
    elif isinstance(value, _LAZY_TYPES):
        # The handler's body has not run, so the value must not acknowledge a journal record.
        text = f"handler returned an object of type {type(value).__name__}, which is never run; "
        text += "use `async def` and `await`, including in decorators, and `ask_stream` for a "
        raise MessageError(text + "handler that uses `yield`")
    elif type(value) is str and letter.is_ask and (path := encode_path(value, hint)):
        letter.reply(*path, True)
        return
    elif letter.reply_plain(value):
        return
    elif isinstance(value, (list, Ok, Err)):
        formats = composite_formats(value, hint)
    elif is_numpy(value, "generic") and letter.reply_plain(value.item()):
        return
    else:
        name = type(value).__name__
        raise MessageError(f"invalid reply type {name}; return an instance of a `@message` class")
    for attempt, fmt in enumerate(formats, 1):
        if letter.reply(fmt.wire_name, fmt.encode(value), attempt == len(formats)):
            return


def stream_blocking(letter: _native.Letter, items: Generator[Any, None, None], hint: Any) -> None:
    """Send the items of a generator on the letter's stream, until the consumer stops."""
    with closing(items):
        for item in items:
            if not letter.has_room():
                wait_blocking(letter.room)
            send_value(letter, item, hint)
            if letter.is_cancelled or not letter.is_ask:
                return


async def stream(
    letter: _native.Letter, items: Any, hint: Any, in_context: Callable[..., Any]
) -> None:
    """Send the items of a generator or an async generator on the letter's stream.

    When the consumer stops, the generator is interrupted at its current `await` or `yield`.
    """
    sending = in_context(asyncio.ensure_future, _send_all(letter, items, hint))
    closed = asyncio.ensure_future(wait(letter.cancelled))
    try:
        await asyncio.wait((sending, closed), return_when=asyncio.FIRST_COMPLETED)
        is_interrupted = not sending.done()
    finally:
        closed.cancel()
        sending.cancel()
        await asyncio.wait((sending,))
    if not (is_interrupted and sending.cancelled()):
        sending.result()


async def _send_all(letter: _native.Letter, items: Any, hint: Any) -> None:
    yield_at = time.monotonic() + TIME_SLICE
    is_async = isinstance(items, types.AsyncGeneratorType)
    async with aclosing(items if is_async else _as_async(items)) as generator:
        async for item in generator:
            if not letter.has_room():
                await wait(letter.room)
            send_value(letter, item, hint)
            if letter.is_cancelled:
                return
            if time.monotonic() > yield_at:
                await asyncio.sleep(0)
                yield_at = time.monotonic() + TIME_SLICE


async def _as_async(items: Generator[Any, None, None]) -> AsyncGenerator[Any, None]:
    with closing(items):
        for item in items:
            yield item


_LAZY_TYPES: tuple[type, ...] = (types.CoroutineType, *GENERATORS)
