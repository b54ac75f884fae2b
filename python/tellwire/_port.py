"""Waiting for what Rust does: with an event loop, or on a thread without one."""

from __future__ import annotations

import asyncio
import logging
import threading
import weakref
from collections.abc import Callable
from typing import Any

from tellwire import _native

_logger = logging.getLogger("tellwire")


class Port:
    """The way from Rust to one event loop. It does not hold the loop, with which it ends."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.native = _native.Port()
        self.waiting: dict[int, asyncio.Future[Any]] = {}
        self.actors: dict[int, Callable[[], None]] = {}
        loop.add_reader(self.native.fileno(), self._dispatch)

    def _dispatch(self) -> None:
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
    """Return the port of the event loop that runs here."""
    return _port_of(asyncio.get_running_loop())


def _port_of(loop: asyncio.AbstractEventLoop) -> Port:
    port = _ports.get(loop)
    if port is None:
        with _lock:
            port = _ports[loop] = Port(loop)
    return port


async def wait(operation: Callable[..., Any], *arguments: object) -> Any:
    """Begin something in Rust and wait for it; it is cancelled with the wait."""
    loop = asyncio.get_running_loop()
    port = _port_of(loop)
    running: _native.Running = operation(port.native, *arguments)
    number = running.number
    port.waiting[number] = future = loop.create_future()
    try:
        return await future
    except asyncio.CancelledError:
        running.cancel()
        raise
    finally:
        port.waiting.pop(number, None)


def wait_blocking(operation: Callable[..., Any], *arguments: object) -> Any:
    """Do the same without an event loop."""
    try:
        return operation(None, *arguments)
    finally:
        flush_log()


def start_log(port: Port | None) -> None:
    """Have what Rust logs reach the logger `tellwire`."""
    level = min(_logger.getEffectiveLevel(), logging.INFO)
    _native.log_to(port.native if port else None, level)


def flush_log() -> None:
    """Log what Rust has logged."""
    events, dropped = _native.take_log()
    for level, module, text in events:
        _logger.log(level, "%s", text, extra={"rust_module": module})
    if dropped:
        _logger.warning("%d events found no room, and are not logged", dropped)


_ports: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, Port] = weakref.WeakKeyDictionary()
_lock = threading.Lock()
