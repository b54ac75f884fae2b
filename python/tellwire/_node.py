"""The node: configuration, actor registration, startup and shutdown."""

from __future__ import annotations

import asyncio
import contextvars
import inspect
import logging
import os
import threading
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import partial
from typing import Any, NamedTuple, TypeVar, overload

from tellwire import _fork, _native, _tracing
from tellwire._actor import Actor, ActorOptions
from tellwire._cluster import Cluster, DeadLetter
from tellwire._entities import HostedKind
from tellwire._entity_ref import Entity
from tellwire._errors import Error, MessageError, StartError
from tellwire._handlers import caller_locals
from tellwire._handles import EntityType, M, R, S, entity_types
from tellwire._hosting import HostingMethods
from tellwire._kubernetes import Kubernetes
from tellwire._messages import declared
from tellwire._paths import without_incarnation
from tellwire._port import current, flush_log, start_log, wait, wait_blocking
from tellwire._queries import QueryMethods
from tellwire._refs import Group, Ref
from tellwire._shutdown import Signals, Watchdog, reset_signals
from tellwire._stalls import StallMonitor
from tellwire._timers import Timers, check_times
from tellwire._times import time_limit

F = TypeVar("F", bound=Callable[..., Any])
_logger = logging.getLogger("tellwire")


class Tls(NamedTuple):
    """The paths of the PEM files for a node's certificate, private key and trusted authorities."""

    certificate: str | os.PathLike[str]
    key: str | os.PathLike[str]
    authorities: str | os.PathLike[str]


class Node(HostingMethods, QueryMethods):
    """An endpoint that hosts actors and connects to peers, as a cluster member or as a client.

    Creating a node does not start the node. Use `run` or `serve` in a worker program, `async with`
    or `start` beside other work on an event loop, and `with` or `start_blocking` without asyncio.
    An invalid configuration raises `StartError` at startup. `address`, `cluster`, `resolve`,
    `group`, `entity` and `dead_letters` raise `RuntimeError` unless the node is running.

    Args:
        system: The system name. Nodes communicate only with nodes of the same system.
        database: The URL of the database that stores the node's entities and tasks. With a
            `postgres://` URL, all processes of the system find each other there, encrypt their
            links and form one cluster, without `listen`, `seeds` or `tls`. A remote server needs a
            valid certificate; `?sslrootcert=FILE` names a private CA. With `file:PATH`, the node
            runs alone.
        listen: The endpoint to listen on, such as `tcp://127.0.0.1:2551`. Without a database, the
            default is a free loopback port, which is allowed only if all seeds are on this machine.
        advertise: The endpoint that peers dial, if different from `listen`.
        seeds: The addresses through which the node joins a cluster.
        members_file: A file in which the node remembers its cluster across restarts. To host
            entities or tasks at an address beyond loopback, a node needs this file, a `database`,
            or the leases of `kubernetes`.
        kubernetes: How the node finds seeds and holds leases through the Kubernetes API.
        client: Whether the node only dials out and never joins a cluster. With `database` or
            `seeds`, a client can use groups and entities.
        downing: The downing strategy, such as `keep-oldest` or `static-quorum=3`. The default is
            `keep-majority`.
        roles: The node's role labels.
        data_centre: The name of the node's data center.
        app_version: The application version shown to other members.
        secret: A shared secret that peers must know in order to connect. Without a secret, a
            `tcp://` node on loopback admits only processes of the same user.
        allow_plaintext: Whether to allow unencrypted links to other machines, or beside TLS.
            Without a secret, the node then admits anyone who reaches its port, and sends to
            listeners on loopback that belong to another user, a container or a port forward.
        preset: The timing preset: `local`, `lan` or `wan`.
        settings: Individual settings by name, such as `{"outbox.max_bytes": "32MiB"}`. A duration
            may be a `timedelta`.
        env: A prefix for environment variables that override the arguments. With `SEARCH`, the node
            reads `SEARCH_SEEDS`, `SEARCH_LISTEN` and so on. `SEARCH_DATABASE` is read when the node
            is created, and the other variables when the node starts.
        tls: The files for the TLS transport.
        admin: Whether to accept administrative requests from trusted peers.
        allow_subscribers: Whether trusted clients may subscribe to all groups through this member,
            read their labels, and publish to their subscribers. Give all members the same value.
        page: The address at which to serve the dashboard, such as `127.0.0.1:8558`.
        messages: The message classes that the node accepts. The default is all classes declared
            before startup.
        stall_timeout: The time, in seconds, for which the event loop may be blocked before
            `/healthz` and `/readyz` fail, or `None` for no limit. Start hooks are exempt.
            The limit also applies to an index or upgrade function outside a turn, and to a kind
            whose threads have all exceeded its `timeout`. An `async def` handler of a kind that
            still runs this long after its cancellation no longer counts towards `concurrency`,
            and no handler of a task then counts towards its `limit`.
        shutdown_deadline: The time, in seconds, that a shutdown may take: at the end of `async with`
            or `with`, and wherever `deadline` is not passed.
    """

    def __init__(
        self,
        system: str,
        *,
        database: str | None = None,
        listen: str | None = None,
        advertise: str | None = None,
        seeds: Iterable[str] = (),
        members_file: str | os.PathLike[str] | None = None,
        kubernetes: Kubernetes | None = None,
        client: bool = False,
        downing: str | None = None,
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
        allow_subscribers: bool = False,
        page: str | None = None,
        messages: Iterable[Any] | None = None,
        stall_timeout: float | None = 30.0,
        shutdown_deadline: float = 20.0,
    ) -> None:
        self._shutdown_deadline = _checked_deadline(shutdown_deadline)
        if stall_timeout is not None and not stall_timeout > 0:
            raise ValueError(f"invalid stall_timeout {stall_timeout}; expected more than 0 seconds")
        self._stall_timeout = time_limit(stall_timeout)
        settings = {
            **(settings or {}),
            **({} if downing is None else {"downing.strategy": downing}),
        }
        self._options: dict[str, Any] = {
            "system": system,
            "database": database,
            "listen": listen,
            "advertise": advertise,
            "seeds": [seeds] if isinstance(seeds, str) else list(seeds),
            "members_file": members_file,
            "kubernetes": kubernetes and kubernetes._options(client),
            "client": client,
            "roles": [roles] if isinstance(roles, str) else list(roles),
            "data_centre": data_centre,
            "app_version": app_version,
            "secret": secret,
            "allow_plaintext": allow_plaintext,
            "preset": preset,
            "settings": [(name, _format_setting(value)) for name, value in settings.items()],
            "env": env,
            "tls": tls and tuple(tls),
            "admin": admin,
            "allow_subscribers": allow_subscribers,
            "page": page,
            "network": None,
            "clock": None,
        }
        # Kinds choose their store when they are declared, which is before the node starts.
        self._options["database"] = self._variable("DATABASE") or database
        self._messages = None if messages is None else list(messages)
        self._actors: dict[str, Actor] = {}
        self._actors_lock = threading.RLock()
        self._stores: dict[tuple[str | None, str | None], _native.Store] = {}
        self._variables = contextvars.Context()
        """The context variables at the start, with which each `async def` actor begins a message."""
        self._start_hooks: list[Callable[[], Any]] = []
        self._stop_hooks: list[Callable[[], Any]] = []
        self._periodic: dict[str, tuple[Callable[[], Any], float]] = {}
        self._timers = Timers()
        self._loop: asyncio.AbstractEventLoop | None = None
        self._native: _native.Node | None = None
        self._names: set[str] = set()
        self._thread: int | None = None
        self._notify_stop: Callable[[], None] | None = None
        self._watchdog: Watchdog | None = None
        self._stall_monitor: StallMonitor | None = None
        self._tracing: _tracing.Tracing | None = None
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
        max_bytes: int | None = None,
    ) -> Callable[[F], F]:
        """Return a decorator that registers a function as the actor at `path`.

        The annotation of the function's first parameter selects the accepted message types, and an
        optional second parameter receives a `Context`. An `async def` handler runs on the event
        loop, and a `def` handler runs on dedicated threads.

        The return value is the reply, and a handler that uses `yield` answers `ask_stream`. If the
        handler raises or returns an exception, the exception is logged, the caller receives
        `ActorFailed`, and the actor continues. On a running node, the new actor replaces any actor
        at the same path, with a warning.

        Args:
            path: The actor's path on this node, such as `/user/embed`.
            group: The name of a group for the actor to join.
            batch: If set, the handler receives a list of at most `batch` queued messages, and
                returns a list of replies of the same length.
            gather: The time, in seconds, to wait for more messages if a batch is incomplete.
            concurrency: The maximum number of concurrent handler calls, including streams.
            capacity: The number of queued messages at which backpressure starts.
            max_bytes: The size of the queued messages at which backpressure starts, which also
                limits a batch. The default is 8 MiB, or 256 MiB with `batch`.

        Raises:
            TypeError: `path` is not a string.
            ValueError: An option is out of range.
            MessageError: The handler's signature is invalid, or the node is running and does not
                accept one of the handler's message types.
            Error: The node has not started, and a handler with a different name is already
                registered at `path`.
        """
        options = ActorOptions(path, group, batch, gather, concurrency, capacity, max_bytes)
        local_names = caller_locals()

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
        max_bytes: int | None = None,
    ) -> None:
        """Register `handler` as the actor at `path`.

        The handler may be a function, a callable object, or an object whose methods are marked with
        `tellwire.on`. The options and the behavior are the same as for `actor`.

        Raises:
            MessageError: The handler is invalid, or the node is running and does not accept one of
                the handler's message types.
            Error: The node has not started, and a handler with a different name is already
                registered at `path`.
        """
        options = ActorOptions(path, group, batch, gather, concurrency, capacity, max_bytes)
        self._add(Actor(options, handler, caller_locals()))

    def get_or_spawn(self, path: str, factory: Callable[[], Any], **options: Any) -> Ref:
        """Return a reference to the local actor at `path`, and spawn `factory()` if there is none.

        The options and the errors are the same as for `spawn`. The node must be running.
        """
        local_names = caller_locals()
        ref = self.resolve(path)
        with self._actors_lock:
            if path not in self._actors:
                self._add(Actor(ActorOptions(path, **options), factory(), local_names))
        return ref

    def _add(self, actor: Actor) -> None:
        with self._actors_lock:
            other, native = self._actors.get(actor.path), self._native
            may_replace = not isinstance(other, HostedKind) if native else _is_rerun(other, actor)
            if other is not None and not may_replace:
                raise Error(
                    f"cannot register {actor.handler_name}: "
                    f"{actor.path} is already used by {other.handler_name}"
                )
            if native is not None:
                self._check_actor(actor)
                if (arguments := self._missing_store(actor)) is not None:
                    self._stores[arguments] = wait_blocking(_native.open_store, *arguments)
                if other is not None:
                    # Replace the existing actor, so that a notebook cell can be rerun.
                    _logger.warning("replacing the running actor at %s", actor.path)
                    other.stop()
                self._start_actor(actor, native)
            self._actors[actor.path] = actor
            if native is not None:
                self._join_group(actor)

    def _check_actor(self, actor: Actor) -> None:
        """Raise if the actor cannot start on this node."""
        undeclared = actor.names - self._names
        if undeclared:
            names = ", ".join(f"`{name}`" for name in sorted(undeclared))
            raise MessageError(f"{names}: declare messages before the node starts")
        if actor.is_async and not _has_loop():
            raise RuntimeError("an `async def` actor must be started on an event loop")
        actor.check_declarations()

    def _start_actor(self, actor: Actor, native: _native.Node) -> None:
        if isinstance(actor, HostedKind) and (arguments := self._store_of(actor)):
            actor.store = self._stores[arguments]
        actor.start(self, native)

    def _join_group(self, actor: Actor) -> None:
        if actor.options.group is not None:
            self._running.group(actor.options.group).join(actor.path)

    def _remove(self, actor: Actor) -> None:
        with self._actors_lock:
            # An actor that was replaced must not unregister its successor.
            if self._actors.get(actor.path) is actor:
                del self._actors[actor.path]
                self._running.unregister(actor.path)

    # Hooks and timers

    def on_start(self, function: F) -> F:
        """Register a function or coroutine function to run at each start of the node.

        The hooks run in order, before the node accepts peers or joins its cluster, so they suit
        loading a model. If a hook raises, the node does not start.
        """
        self._start_hooks.append(function)
        return function

    def on_stop(self, function: F) -> F:
        """Register a function or coroutine function to run after the node has shut down.

        The hooks run in reverse order, after the last handler. An exception is logged.
        """
        self._stop_hooks.append(function)
        return function

    def every(self, seconds: float) -> Callable[[F], F]:
        """Return a decorator that runs a function periodically while the node is running.

        A `def` function runs on a thread. Runs never overlap, and an exception is logged.

        Raises:
            ValueError: `seconds` is not positive.
        """
        check_times(None, seconds)

        def decorate(function: F) -> F:
            name = f"{function.__module__}.{getattr(function, '__qualname__', id(function))}"
            self._periodic[name] = (function, seconds)
            if self._native is not None:
                self._start_periodic(name)
            return function

        return decorate

    def _start_periodic(self, name: str) -> None:
        function, seconds = self._periodic[name]
        is_async = inspect.iscoroutinefunction(function)
        action = function if is_async else partial(asyncio.to_thread, function)
        self._timers.start(self._timer_loop(), name, action, None, seconds)

    def _timer_loop(self) -> asyncio.AbstractEventLoop:
        if self._loop is None:
            raise RuntimeError("timers require a node that was started on an event loop")
        return self._loop

    # Lifecycle

    def run(self, deadline: float | None = None) -> None:
        """Start the node on a new event loop, and block until SIGTERM, Ctrl-C or `stop`.

        The node then shuts down as described in `shutdown`, within `deadline` seconds. If a handler
        blocks the shutdown after a signal, the process exits with code 1 shortly after the
        deadline. Signals are handled only if `run` is called on the main thread.

        Raises:
            StartError: The node could not start.
            SystemExit: Work was still unfinished at the deadline. The exit code is 1.
            KeyboardInterrupt: A second signal arrived, which forces an immediate shutdown.
            RuntimeError: An event loop is already running on this thread.
            ValueError: `deadline` is not between zero and a year.
        """
        if _has_loop():
            text = "an event loop is already running; call `await node.start()` instead"
            raise RuntimeError(text)
        deadline = self._deadline(deadline)
        with self._watch(deadline):
            asyncio.run(self._run(deadline))
        if self._has_unfinished_work:
            raise SystemExit(1)

    async def serve(self, deadline: float | None = None) -> bool:
        """Run the node on the current event loop like `run`, until SIGTERM, Ctrl-C or `stop`.

        The node may already be started. Cancelling the call also shuts the node down. Return
        whether all work was finished before the deadline.

        Raises:
            StartError: The node could not start.
            ValueError: `deadline` is not between zero and a year.
        """
        deadline = self._deadline(deadline)
        with self._watch(deadline):
            await self._run(deadline)
        return not self._has_unfinished_work

    def _deadline(self, deadline: float | None) -> float:
        return self._shutdown_deadline if deadline is None else deadline

    def _watch(self, deadline: float) -> Watchdog:
        _checked_deadline(deadline)
        self._watchdog = Watchdog(deadline, lambda: self._shutdown_from_watchdog(deadline))
        return self._watchdog

    def stop(self) -> None:
        """Make `run` or `serve` shut the node down and return. Any thread may call this method.

        The call does not wait for the shutdown, and has no effect unless either is active.
        """
        if self._notify_stop is not None:
            self._notify_stop()

    def _request_shutdown(self) -> None:
        """Request a shutdown as a signal does. The request also applies to a later `run` call."""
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
                    if self._native is None:
                        await self.start()
                    await stopped.wait()
            finally:
                self._notify_stop, self._is_shutdown_requested = None, False
                await self.shutdown(0.0 if signals.is_forced else deadline)

    def _shutdown_from_watchdog(self, deadline: float) -> None:
        """Shut down without the event loop, if a blocked loop has not started the shutdown."""
        native = self._native
        if native is not None and not self._is_shutting_down:
            with self._draining(deadline):
                wait_blocking(lambda port: native.shutdown(port, timedelta(seconds=deadline)))

    async def start(self) -> None:
        """Start the node and the registered actors on the running event loop.

        The method does not wait for the node to join a cluster; see `Cluster.when_up`. A node may
        be started again after a shutdown.

        Raises:
            StartError: The configuration is invalid, or the node cannot listen.
            MessageError: An actor handles a message type that the node does not accept.
            Error: An actor could not be registered, or could not join a group.
            RuntimeError: The node is already running.
        """
        options = self._prepare()
        start_log(current())
        for actor in list(self._actors.values()):
            self._check_actor(actor)
        native = await wait(lambda port: _native.start(port, options))
        self._thread, self._loop = threading.get_ident(), asyncio.get_running_loop()
        try:
            await self._start_all(native)
        except BaseException:
            await wait(lambda port: native.shutdown(port, timedelta(0)))
            self._finish_shutdown((0, 0, True))
            raise
        if self._native is None:
            return  # A start hook has shut the node down.
        # The monitor must not refer to `self`, or the event loop would keep a dropped node alive.
        actors = self._actors.values()
        self._stall_monitor = StallMonitor(
            options["heartbeat"],
            self._stall_timeout.total_seconds(),
            lambda: (threads for actor in list(actors) for threads in actor.watched_threads),
            lambda: any(isinstance(each, HostedKind) and each.is_async for each in list(actors)),
        )

    async def _start_all(self, native: _native.Node) -> None:
        """Start the actors, run the start hooks, and open the node to its peers."""
        self._adopt_database(native)
        for actor in list(self._actors.values()):
            if (arguments := self._missing_store(actor)) is not None:
                self._stores[arguments] = await wait(_native.open_store, *arguments)
        actors = list(self._actors.values())
        self._variables = contextvars.copy_context()
        for actor in actors:
            self._start_actor(actor, native)
        self._native, self._tracing = native, _tracing.start()
        _started.add(self)
        for hook in self._start_hooks:
            await _call(hook)
        native.open()
        for actor in actors:
            self._join_group(actor)
        for name in self._periodic:
            self._start_periodic(name)

    def start_blocking(self) -> None:
        """Start a node without actors, in a program without an event loop.

        Raises:
            StartError: The configuration is invalid, or the node cannot listen.
            RuntimeError: The node has actors, hooks or timers, or is already running.
        """
        if self._actors or self._start_hooks or self._stop_hooks or self._periodic:
            text = "a node with actors requires an event loop; call `run()` or `await start()`"
            raise RuntimeError(text)
        options = self._prepare()
        start_log(None)
        native: _native.Node = wait_blocking(lambda port: _native.start(port, options))
        self._adopt_database(native)
        native.open()
        self._native, self._tracing = native, _tracing.start()
        _started.add(self)

    async def shutdown(self, deadline: float | None = None) -> None:
        """Finish queued work, send pending replies and leave the cluster.

        The shutdown is limited to `deadline` seconds, and actors get 70% of this time. Unfinished
        asks then fail, unhandled tells become dead letters, and a warning is logged. The method
        does nothing if the node is not running.
        """
        if self._native is None:
            return
        deadline = self._deadline(deadline)
        native, limit = self._native, timedelta(seconds=deadline)
        with self._draining(deadline):
            report = await wait(lambda port: native.shutdown(port, limit))
        if self._native is native:
            self._finish_shutdown(report)
            await self._run_stop_hooks()

    async def _run_stop_hooks(self) -> None:
        for hook in reversed(self._stop_hooks):
            try:
                await _call(hook)
            except Exception:
                _logger.exception("stop hook failed")

    def shutdown_blocking(self, deadline: float | None = None) -> None:
        """Shut the node down like `shutdown`, but block the calling thread and skip the hooks."""
        if self._native is None:
            return
        deadline = self._deadline(deadline)
        native, limit = self._native, timedelta(seconds=deadline)
        with self._draining(deadline):
            report = wait_blocking(lambda port: native.shutdown(port, limit))
        self._finish_shutdown(report)

    @contextmanager
    def _draining(self, deadline: float) -> Iterator[None]:
        """Abandon unfinished messages before the deadline, while senders can still be notified."""
        self._is_shutting_down = True
        for timers in (self._timers, *(actor.timers for actor in list(self._actors.values()))):
            timers.cancel_all()
        timer = threading.Timer(deadline * _ACTOR_DEADLINE_FRACTION, self._interrupt_actors)
        timer.daemon = True
        if self._actors:
            timer.start()
        try:
            yield
        finally:
            timer.cancel()

    def _interrupt_actors(self) -> None:
        for actor in list(self._actors.values()):
            if isinstance(actor, HostedKind):
                # Rust interrupts the turns itself, and repeats them without counting a failure.
                self._has_unfinished_work |= actor.interrupt_streams()
            else:
                self._abandon(actor)

    def _abandon(self, actor: Actor) -> None:
        native = self._native
        if native is not None and not isinstance(actor, HostedKind):
            # Unregistering notifies the senders of messages that are waiting for mailbox capacity.
            with suppress(Error):
                native.unregister(actor.path)
        self._has_unfinished_work |= actor.abandon()

    def _finish_shutdown(self, report: tuple[int, int, bool]) -> None:
        unhandled, unsent, is_in_time = report
        for actor in list(self._actors.values()):
            self._abandon(actor)
        self._has_unfinished_work |= bool(unhandled or unsent or not is_in_time)
        if unhandled or unsent:
            text = "node shut down with unfinished work: %d messages unhandled, %d unsent"
            _logger.warning(text, unhandled, unsent)
        elif self._has_unfinished_work:
            text = "node shut down with unfinished work: actors or links missed the deadline"
            _logger.warning(text)
        for actor in list(self._actors.values()):
            actor.cancel()
        self._forget_run()
        flush_log()

    def _forget_run(self) -> None:
        """Drop everything that belongs to a run of the node, which closes its stores."""
        self._native = self._thread = self._loop = None
        if self._stall_monitor is not None:
            self._stall_monitor.stop()
        self._stores.clear()
        for actor in self._actors.values():
            if isinstance(actor, HostedKind):
                actor.store = actor.hosting = None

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
        """Reset the shutdown state, and return the options for `_native.start`."""
        if self._native is not None:
            raise RuntimeError("the node is already running")
        if self._variable("DATABASE") not in (None, self._options["database"]):
            raise StartError(f"set {self._variable_name('DATABASE')} before creating the node")
        self._is_shutting_down = self._has_unfinished_work = False
        kinds = declared(self._messages)
        self._names = {kind.name for kind in kinds}
        names = [(fmt.wire_name, kind.schema) for kind in kinds for fmt in kind.formats]
        tls = None if self._variable("TLS_CERT") else self._options["tls"]
        heartbeat = _native.Heartbeat(self._stall_timeout)
        return {
            **self._options,
            "heartbeat": heartbeat,
            "names": names,
            "listen": self._listen(),
            "tls": tls,
        }

    def _listen(self) -> str | None:
        """Return the listen endpoint: loopback, unless an argument or variable sets an endpoint."""
        options = self._options
        if options["client"] or options["listen"] or self._variable("LISTEN"):
            return options["listen"] or None
        if options["database"] is not None:
            return None
        if self._finds_pods:
            raise StartError("a member in a pod needs `listen` and `advertise`, with the pod's IP")
        seeds = [*options["seeds"], *(self._variable("SEEDS") or "").replace(",", " ").split()]
        if not all(map(_is_local, seeds)):
            raise StartError("a seed is on another machine; set `listen` to a reachable endpoint")
        return "tls://127.0.0.1:0" if options["tls"] else "tcp://127.0.0.1:0"

    @property
    def _finds_pods(self) -> bool:
        kubernetes = self._options["kubernetes"]
        return kubernetes is not None and kubernetes["selector"] is not None

    def _offset_ports(self, offset: int) -> None:
        """Add `offset` to each fixed port, so that sibling processes use different ports."""
        for name in ("listen", "advertise", "page"):
            variable = self._variable(name.upper())
            host, _, port = (variable or self._options[name] or "").rstrip("/").rpartition(":")
            if port.isdecimal() and port != "0":
                self._options[name] = moved = f"{host}:{int(port) + offset}"
                if variable:
                    os.environ[self._variable_name(name.upper())] = moved

    def _variable(self, name: str) -> str | None:
        """Return the value of a variable as the extension reads it, or `None` if it is empty."""
        if not self._options["env"]:
            return None
        value = os.environ.get(self._variable_name(name), "").strip()
        if value.startswith(("'", '"')) and value.find(value[0], 1) == len(value) - 1:
            value = value[1:-1].strip()
        return value or None

    def _variable_name(self, name: str) -> str:
        return f"{self._options['env'].rstrip('_')}_{name}"

    # References and cluster state

    @property
    def _running(self) -> _native.Node:
        if self._native is None:
            raise RuntimeError("the node is not running; start the node first")
        return self._native

    @property
    def address(self) -> str:
        """The node's address, such as `tcp://Search@127.0.0.1:2551`."""
        return self._running.address

    @property
    def dashboard_url(self) -> str | None:
        """The link to the dashboard, or `None` without `page`. It contains a secret token."""
        return self._running.dashboard_url

    def resolve(self, path: str) -> Ref:
        """Return a reference to the actor at a full path, or at a path on this node.

        The path may be a `TypedPath`. The method does not check whether the actor exists.

        Raises:
            ResolveError: The path is invalid or cannot be used, or the node has stopped.
        """
        return Ref(self, self._running.resolve(without_incarnation(path)))

    def group(self, name: str) -> Group:
        """Return a handle to the named group, whose members may be on any node of the cluster.

        Raises:
            Error: This node is a client without a database or seeds, which knows no groups.
        """
        variables = (self._variable(name) for name in ("SEEDS", "SEEDS_FILE"))
        has_seeds = self._options["seeds"] or any(variables) or self._finds_pods
        if self._options["client"] and not has_seeds and self._options["database"] is None:
            text = "a client cannot use groups without `seeds`; pass `database` or `seeds`"
            raise Error(text)
        return Group(self, self._running.group(name), name)

    @overload
    def entity(self, kind: EntityType[S, M, R], key: str) -> Entity[S, M, R]: ...
    @overload
    def entity(self, kind: str, key: str) -> Entity: ...
    def entity(self, kind: EntityType[Any, Any, Any] | str, key: str) -> Entity:
        """Return a reference to the entity with the given kind and key.

        `kind` is a name, or an `EntityType`, with which type checkers check the reference's calls.

        An unknown kind or an invalid key is reported when a message is sent. A client without a
        database or seeds must also call `Entity.via`.
        """
        types = entity_types(kind)
        return Entity(self, self._running.entity(types.kind, key), types, key)

    @property
    def cluster(self) -> Cluster:
        """This node's view of the cluster."""
        return Cluster(self._running)

    async def dead_letters(self) -> AsyncIterator[DeadLetter]:
        """Yield dead letters from the start of the iteration until the node stops."""
        letters = self._running.dead_letters()
        while (letter := await wait(letters.next)) is not None:
            yield DeadLetter(*letter)

    def _check_may_block(self) -> None:
        """Raise if called on the node's event loop, where blocking could deadlock local actors."""
        if self._thread == threading.get_ident() and _has_loop():
            raise RuntimeError(
                "this call would block the node's event loop; use the async method instead"
            )

    def __repr__(self) -> str:
        return f"<Node {self._native.address if self._native else self._options['system']}>"


def _call_soon(loop: asyncio.AbstractEventLoop, callback: Callable[[], None]) -> None:
    if not loop.is_closed():
        loop.call_soon_threadsafe(callback)


def _checked_deadline(deadline: float) -> float:
    if not 0 <= deadline <= _MAX_DEADLINE_SECONDS:
        text = f"invalid deadline {deadline}; expected 0 to {_MAX_DEADLINE_SECONDS} seconds"
        raise ValueError(text)
    return deadline


def _has_loop() -> bool:
    return asyncio._get_running_loop() is not None


def _is_local(seed: str) -> bool:
    host = seed.split("://")[-1].split("@")[-1].rsplit(":", 1)[0].strip("[]")
    return (
        host in ("localhost", "::1")
        or host.startswith("127.")
        or seed.startswith(("unix:", "mem:"))
    )


def _format_setting(value: object) -> str:
    if isinstance(value, timedelta):
        return f"{value.days}d {value.seconds}s {value.microseconds}us"
    return str(value)


def _is_rerun(registered: Actor | None, actor: Actor) -> bool:
    """Return whether `actor` is a new definition of the same handler, as in a rerun notebook cell."""
    return registered is not None and registered.handler_name == actor.handler_name


async def _call(hook: Callable[[], Any]) -> None:
    result = hook()
    if inspect.isawaitable(result):
        await result


def before_fork() -> None:
    """Record which sockets and files belong to the running nodes."""
    resources = []
    for node in list(_started):
        if (native := node._native) is not None:
            files = [path for _, path in list(node._stores) if path is not None]
            resources.append(_fork.Resources(*native.endpoints(), files))
    _inherited[:] = resources


def forked() -> None:
    """Mark the parent's nodes as not running, in a newly forked child process."""
    reset_signals()
    _native.forked()
    _fork.release(_inherited)
    for node in list(_started):
        node._forget_run()
        # Another thread may have held the locks, and the timers belong to the parent's loop.
        node._actors_lock, node._timers = threading.RLock(), Timers()
        for actor in node._actors.values():
            actor.timers = Timers()
    _started.clear()


_MAX_DEADLINE_SECONDS = 365 * 86_400
_ACTOR_DEADLINE_FRACTION = 0.7
"""The fraction of the shutdown deadline available to actors.

The value must be below 3/4, the point at which the Rust node stops waiting for actors.
"""
_started: weakref.WeakSet[Node] = weakref.WeakSet()
_inherited: list[_fork.Resources] = []
