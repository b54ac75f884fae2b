"""The node of a program."""

from __future__ import annotations

import asyncio
import logging
import os
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from typing import Any, NamedTuple, TypeVar

from tellwire import _native
from tellwire._actor import Actor, ActorOptions
from tellwire._cluster import Cluster, DeadLetter
from tellwire._errors import Error, MessageError, StartError
from tellwire._messages import declared
from tellwire._port import current, flush_log, start_log, wait, wait_blocking
from tellwire._refs import Entity, Group, Ref
from tellwire._shutdown import Signals, Watchdog

F = TypeVar("F", bound=Callable[..., Any])
_logger = logging.getLogger("tellwire")


class Tls(NamedTuple):
    """The files of a node's certificate, its key, and the authorities that it trusts."""

    certificate: str | os.PathLike[str]
    key: str | os.PathLike[str]
    authorities: str | os.PathLike[str]


class Node:
    """A member of a tellwire cluster, or a client of one."""

    def __init__(
        self,
        system: str,
        *,
        listen: str | None = None,
        advertise: str | None = None,
        seeds: Iterable[str] = (),
        client: bool = False,
        roles: Iterable[str] = (),
        data_centre: str | None = None,
        app_version: str | None = None,
        secret: str | None = None,
        allow_plaintext: bool = False,
        preset: str | None = None,
        settings: Mapping[str, object] | None = None,
        env: str | None = None,
        tls: Tls | None = None,
        admin: bool = False,
        page: str | None = None,
        messages: Iterable[Any] | None = None,
    ) -> None:
        self._options: dict[str, Any] = {
            "system": system,
            "listen": listen,
            "advertise": advertise,
            "seeds": [seeds] if isinstance(seeds, str) else list(seeds),
            "client": client,
            "roles": [roles] if isinstance(roles, str) else list(roles),
            "data_centre": data_centre,
            "app_version": app_version,
            "secret": secret,
            "allow_plaintext": allow_plaintext,
            "preset": preset,
            "settings": [
                (name, _format_setting(value)) for name, value in (settings or {}).items()
            ],
            "env": env,
            "tls": tls and tuple(tls),
            "admin": admin,
            "page": page,
            "network": None,
        }
        self._messages = None if messages is None else list(messages)
        self._actors: list[Actor] = []
        self._native: _native.Node | None = None
        self._names: set[str] = set()
        self._thread: int | None = None
        self._notify_stop: Callable[[], None] | None = None
        self._watchdog: Watchdog | None = None
        self._is_shutdown_requested = self._is_shutting_down = self._has_unfinished_work = False

    # Actors

    def actor(
        self,
        path: str,
        *,
        group: str | None = None,
        batch: int | None = None,
        gather: float = 0.0,
        concurrency: int = 1,
        capacity: int = 1024,
    ) -> Callable[[F], F]:
        """Have a function handle the messages that its first parameter names.

        `async def` runs on the event loop, `def` on threads of its own. With `batch`, it gets a list
        of what waits, at most so many, and returns a list as long.
        """
        if not isinstance(path, str):
            raise TypeError('an actor needs a path: `@node.actor("/user/embed")`')
        options, local_names = (
            ActorOptions(path, group, batch, gather, concurrency, capacity),
            _caller_locals(),
        )

        def decorate(function: F) -> F:
            self._add(Actor(options, function, local_names))
            return function

        return decorate

    def spawn(
        self,
        path: str,
        handler: Any,
        *,
        group: str | None = None,
        batch: int | None = None,
        gather: float = 0.0,
        concurrency: int = 1,
        capacity: int = 1024,
    ) -> None:
        """Do the same as a call, also for an object whose methods are marked with `tellwire.on`."""
        options = ActorOptions(path, group, batch, gather, concurrency, capacity)
        self._add(Actor(options, handler, _caller_locals()))

    def _add(self, actor: Actor) -> None:
        for other in self._actors:
            if (
                self._native is None
                and other.path == actor.path
                and other.handler_name != actor.handler_name
            ):
                raise Error(
                    f"{other.handler_name} is at {actor.path} already, and {actor.handler_name} cannot be"
                )
        if self._native is not None:
            # A cell of a notebook is run again.
            for replaced in [other for other in self._actors if other.path == actor.path]:
                replaced.stop()
            self._start_actor(actor, self._native)
            self._join_group(actor)
        self._actors = [other for other in self._actors if other.path != actor.path]
        self._actors.append(actor)

    def _start_actor(self, actor: Actor, native: _native.Node) -> None:
        undeclared = actor.names - self._names
        if undeclared:
            names = ", ".join(f"`{name}`" for name in sorted(undeclared))
            raise MessageError(f"{names}: declare messages before the node starts")
        actor.start(self, native)

    def _join_group(self, actor: Actor) -> None:
        if actor.options.group is not None:
            self.group(actor.options.group).join(actor.path)

    def _remove(self, actor: Actor) -> None:
        self._actors = [other for other in self._actors if other is not actor]
        self._running.unregister(actor.path)

    # Life

    def run(self, deadline: float = 20.0) -> None:
        """Start, and go on until SIGTERM, ctrl-c or `stop()`; then finish the work and leave.

        If work is left at the deadline, the program ends with the code 1, also if a handler does
        not end. A second signal ends it at once.
        """
        if _has_loop():
            text = "an event loop runs here already: call `await node.start()` instead"
            raise RuntimeError(text)
        if not 0 <= deadline <= _MAX_DEADLINE_SECONDS:
            raise ValueError(
                f"the deadline is {deadline}, and may be 0 to {_MAX_DEADLINE_SECONDS} seconds"
            )
        with Watchdog(deadline, lambda: self._shutdown_from_watchdog(deadline)) as self._watchdog:
            asyncio.run(self._run(deadline))
        if self._has_unfinished_work:
            raise SystemExit(1)

    def stop(self) -> None:
        """Have `run` end, from whatever thread."""
        if self._notify_stop is not None:
            self._notify_stop()

    def _request_shutdown(self) -> None:
        """Do what a signal does, also if `run` is yet to be called."""
        self._is_shutdown_requested = True
        if self._watchdog is not None:
            self._watchdog.arm()
        self.stop()

    async def _run(self, deadline: float) -> None:
        loop, stopped = asyncio.get_running_loop(), asyncio.Event()
        self._notify_stop = lambda: _call_soon(loop, stopped.set)
        with Signals(self._request_shutdown) as signals:
            try:
                if not self._is_shutdown_requested:
                    await self.start()
                    await stopped.wait()
            finally:
                self._notify_stop, self._is_shutdown_requested = None, False
                await self.shutdown(0.0 if signals.is_forced else deadline)

    def _shutdown_from_watchdog(self, deadline: float) -> None:
        """Leave without the event loop, which a handler blocks."""
        native = self._native
        if native is not None and not self._is_shutting_down:
            with self._draining(deadline):
                wait_blocking(lambda port: native.shutdown(port, timedelta(seconds=deadline)))

    async def start(self) -> None:
        """Start the node and its actors, on the event loop that runs here."""
        options = self._prepare()
        start_log(current())
        native = await wait(lambda port: _native.start(port, options))
        self._thread = threading.get_ident()
        try:
            for actor in self._actors:
                self._start_actor(actor, native)
        except BaseException:
            await wait(lambda port: native.shutdown(port, timedelta(0)))
            self._finish_shutdown((0, 0, True))
            raise
        native.open()
        self._native = native
        _started.add(self)
        for actor in self._actors:
            self._join_group(actor)

    def start_blocking(self) -> None:
        """Start a node without actors in a program that has no event loop."""
        if self._actors:
            text = "its actors need an event loop: call `run()`, or `await start()`"
            raise RuntimeError(text)
        options = self._prepare()
        start_log(None)
        native: _native.Node = wait_blocking(lambda port: _native.start(port, options))
        native.open()
        self._native = native
        _started.add(self)

    async def shutdown(self, deadline: float = 20.0) -> None:
        """Finish the work, answer who waits, and leave the cluster, within so many seconds."""
        if self._native is None:
            return
        native, limit = self._native, timedelta(seconds=deadline)
        with self._draining(deadline):
            report = await wait(lambda port: native.shutdown(port, limit))
        self._finish_shutdown(report)

    def shutdown_blocking(self, deadline: float = 20.0) -> None:
        """Do the same without an event loop."""
        if self._native is None:
            return
        native, limit = self._native, timedelta(seconds=deadline)
        with self._draining(deadline):
            report = wait_blocking(lambda port: native.shutdown(port, limit))
        self._finish_shutdown(report)

    @contextmanager
    def _draining(self, deadline: float) -> Iterator[None]:
        """Give up what actors have not handled in time, while their senders can still be told."""
        self._is_shutting_down = True
        timer = threading.Timer(deadline * _ACTOR_DEADLINE_FRACTION, self._abandon_actors)
        timer.daemon = True
        if self._actors:
            timer.start()
        try:
            yield
        finally:
            timer.cancel()

    def _abandon_actors(self) -> None:
        native = self._native
        for actor in self._actors:
            if native is not None:
                # That tells the senders of what waits in front of its mailbox.
                with suppress(Error):
                    native.unregister(actor.path)
            self._has_unfinished_work |= actor.abandon()

    def _finish_shutdown(self, report: tuple[int, int, bool]) -> None:
        unhandled, unsent, is_in_time = report
        self._abandon_actors()
        self._has_unfinished_work |= bool(unhandled or unsent or not is_in_time)
        if unhandled or unsent:
            text = "the node has ended with work left: %d messages not handled, %d not sent"
            _logger.warning(text, unhandled, unsent)
        elif self._has_unfinished_work:
            text = "the node has ended with work left: actors or links were not done in time"
            _logger.warning(text)
        for actor in self._actors:
            actor.cancel()
        self._native = self._thread = None
        flush_log()

    async def __aenter__(self) -> Node:
        await self.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.shutdown()

    def __enter__(self) -> Node:
        self.start_blocking()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown_blocking()

    def _prepare(self) -> dict[str, Any]:
        """Return what Rust needs to start the node."""
        if self._native is not None:
            raise RuntimeError("the node runs already")
        self._is_shutting_down = self._has_unfinished_work = False
        kinds = declared(self._messages)
        self._names = {kind.name for kind in kinds}
        names = [(fmt.wire_name, kind.schema) for kind in kinds for fmt in kind.formats]
        tls = None if self._variable("TLS_CERT") else self._options["tls"]
        return {**self._options, "names": names, "listen": self._listen(), "tls": tls}

    def _listen(self) -> str | None:
        """Return where to listen: on loopback, if neither the program nor a variable says so."""
        options = self._options
        if options["client"] or options["listen"] or self._variable("LISTEN"):
            return options["listen"] or None
        seeds = [*options["seeds"], *(self._variable("SEEDS") or "").replace(",", " ").split()]
        for seed in seeds:
            if not _is_local(seed):
                text = (
                    f"the seed {seed} is on another machine: say with `listen` where to be reached"
                )
                raise StartError(text)
        return "tls://127.0.0.1:0" if options["tls"] else "tcp://127.0.0.1:0"

    def _offset_ports(self, offset: int) -> None:
        """Count up fixed ports, for one of several processes."""
        for name in ("listen", "advertise", "page"):
            variable = self._variable(name.upper())
            host, _, port = (variable or self._options[name] or "").rstrip("/").rpartition(":")
            if port.isdecimal() and port != "0":
                self._options[name] = moved = f"{host}:{int(port) + offset}"
                if variable:
                    os.environ[f"{self._options['env']}_{name.upper()}"] = moved

    def _variable(self, name: str) -> str | None:
        prefix = self._options["env"]
        return os.environ.get(f"{prefix}_{name}") if prefix else None

    # What it reaches

    @property
    def _running(self) -> _native.Node:
        if self._native is None:
            raise RuntimeError("the node does not run: start it first")
        return self._native

    @property
    def address(self) -> str:
        """The address of the node, as `tcp://Search@127.0.0.1:2551`."""
        return self._running.address

    def resolve(self, path: str) -> Ref:
        """Return the way to an actor, by its whole path or one on this node."""
        return Ref(self, self._running.resolve(path))

    def group(self, name: str) -> Group:
        """Return all actors of that name, wherever they are."""
        if self._options["client"]:
            text = "a client is no member, and knows no groups: ask an actor by its path"
            raise Error(text)
        return Group(self, self._running.group(name), name)

    def entity(self, kind: str, key: str) -> Entity:
        """Return the way to an entity, on whatever node it runs."""
        return Entity(self, self._running.entity(kind, key), kind, key)

    @property
    def cluster(self) -> Cluster:
        """The cluster that the node is in."""
        return Cluster(self._running)

    async def dead_letters(self) -> AsyncIterator[DeadLetter]:
        """Yield the messages that are not delivered from now on."""
        letters = self._running.dead_letters()
        while (letter := await wait(letters.next)) is not None:
            yield DeadLetter(*letter)

    def _check_may_block(self) -> None:
        """Refuse to block the event loop whose actors may have to answer."""
        if self._thread == threading.get_ident() and _has_loop():
            raise RuntimeError("this would block the event loop of the node: use `await`")

    def __repr__(self) -> str:
        return f"<Node {self._native.address if self._native else self._options['system']}>"


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    if not loop.is_closed():
        loop.call_soon_threadsafe(callback)


def _has_loop() -> bool:
    return asyncio._get_running_loop() is not None


def _caller_locals() -> dict[str, Any]:
    """Return the names that the caller of the caller knows."""
    return sys._getframe(2).f_locals


def _is_local(seed: str) -> bool:
    host = seed.split("://")[-1].split("@")[-1].rsplit(":", 1)[0].strip("[]")
    return (
        host in ("localhost", "::1")
        or host.startswith("127.")
        or seed.startswith(("unix:", "mem:"))
    )


def _format_setting(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def forked() -> None:
    """Have a child begin without its parent's nodes."""
    _native.forked()
    for node in list(_started):
        node._native = node._thread = None
    _started.clear()


_MAX_DEADLINE_SECONDS = 365 * 86_400
_ACTOR_DEADLINE_FRACTION = 0.7
"""The part of a deadline in which actors work: after 3/4 the node goes on without them."""
_started: weakref.WeakSet[Node] = weakref.WeakSet()
