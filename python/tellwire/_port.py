"""Completion ports: waiting for Rust operations, with or without an event loop."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
import weakref
from collections.abc import Callable
from typing import Any

from tellwire import _native

_logger = logging.getLogger("tellwire")
TIME_SLICE = 0.005
"""The time, in seconds, after which a busy actor or sender yields to the other tasks."""


class Port:
    """The completion port through which Rust delivers results to an event loop.

    The port keeps no reference to the loop, so the port is released when the loop is collected.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.native = _native.Port()
        self.waiting: dict[int, asyncio.Future[Any]] = {}
        self.actors: dict[int, Callable[[], None]] = {}
        self.yield_at = 0.0
        """The time after which a send yields to other tasks, although it need not wait."""
        loop.add_reader(self.native.fileno(), self._dispatch)

    def _dispatch(self) -> None:
        """Process pending notifications: complete futures, wake actors and flush the log."""
        for number, succeeded, value in self.native.take():
            future = self.waiting.pop(number, None)
            if future is None:
                if number == 0:
                    flush_log()
                elif (wake := self.actors.get(number)) is not None:
                    wake()
            elif future.done():
                pass
            elif succeeded:
                future.set_result(value)
            else:
                future.set_exception(value)


def current() -> Port:
    """Return the port of the running event loop."""
    return _port_of(asyncio.get_running_loop())


def _port_of(loop: asyncio.AbstractEventLoop) -> Port:
    port = _ports.get(loop)
    if port is None:
        with _lock:
            port = _ports[loop] = Port(loop)
    return port


async def wait(operation: Callable[..., Any], *arguments: object) -> Any:
    """Start a Rust operation and await the result. Cancellation also cancels the operation."""
    loop = asyncio.get_running_loop()
    port = _port_of(loop)
    running: _native.Running | None = operation(port.native, *arguments)
    if running is None:
        # The message was queued at once, but a loop of sends must not starve the other tasks.
        if time.monotonic() > port.yield_at:
            await asyncio.sleep(0)
            port.yield_at = time.monotonic() + TIME_SLICE
        return None
    number = running.number
    port.waiting[number] = future = loop.create_future()
    try:
        return await future
    except asyncio.CancelledError:
        running.cancel()
        raise
    finally:
        port.waiting.pop(number, None)
        # A traceback keeps this frame alive. An unread result, such as a stream, must be released.
        del future


def wait_blocking(operation: Callable[..., Any], *arguments: object) -> Any:
    """Run a Rust operation, and block the calling thread until the result is available."""
    try:
        return operation(None, *arguments)
    finally:
        flush_log()


def start_log(port: Port | None) -> None:
    """Start forwarding Rust log events to the `tellwire` logger."""
    level = min(_logger.getEffectiveLevel(), logging.INFO)
    _native.log_to(port.native if port else None, level)


def flush_log() -> None:
    """Emit the buffered Rust log events through the `tellwire` logger."""
    events, dropped = _native.take_log()
    for level, module, text in events:
        _logger.log(level, "%s", text, extra={"rust_module": module})
    if dropped:
        _logger.warning("log buffer is full; dropped %d events", dropped)


_ports: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, Port] = weakref.WeakKeyDictionary()
_lock = threading.Lock()
