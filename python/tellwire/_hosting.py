"""The methods of a node that host entities and tasks, and manage their stores."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, Literal

from tellwire import _native
from tellwire._actor import Actor
from tellwire._collections import Collection
from tellwire._entities import (
    EntityKind,
    HostedKind,
    KindOptions,
    NodeDatabase,
    Seconds,
    TaskKind,
    store_arguments,
)
from tellwire._errors import Error, StartError
from tellwire._handlers import caller_locals
from tellwire._handles import (
    EntityDecorator,
    EntityType,
    TaskDecorator,
    TaskType,
    Types,
    as_handle,
    entity_types,
    task_types,
)
from tellwire._limits import LimitFunction, only_limit
from tellwire._outputs import check_promised_type
from tellwire._port import wait_blocking
from tellwire._states import IndexFunction
from tellwire._verify import VerifyReport, verify

_StoreArguments = tuple[str | None, str | None]


class HostingMethods(ABC):
    """The part of `Node` that hosts kinds."""

    _options: dict[str, Any]
    _actors: dict[str, Actor]
    _stores: dict[_StoreArguments, _native.Store]

    @abstractmethod
    def _add(self, actor: Actor) -> None: ...

    def entities(
        self,
        kind: str | EntityType[Any, Any, Any],
        *,
        store: str | os.PathLike[str] | Literal[False] | None = None,
        idle_after: Seconds | None = None,
        role: str | None = None,
        concurrency: int | None = None,
        readable: bool = False,
        indexes: Mapping[str, IndexFunction] | None = None,
        collections: Iterable[Collection[Any, Any]] = (),
        upgrades: Iterable[Callable[[Any], Any]] = (),
        timeout: Seconds | None = None,
        max_attempts: int | None = None,
        retry_delay: tuple[Seconds, Seconds] | None = None,
        keep_replies: Seconds | None = None,
        max_state_bytes: int | None = None,
        editable: bool = False,
        only_host: bool = False,
    ) -> EntityDecorator:
        """Return a decorator that makes this node a host of an entity kind.

        The handler takes the entity's state, the message, and optionally an `EntityContext`. The
        state is an instance of a message class whose fields all have defaults, and the handler
        changes it in place. When the handler returns, the state and the effects are committed,
        and then the reply is sent. If the handler raises, the changes are discarded.

        Each entity handles one message at a time. The decorator also accepts an object whose
        methods are marked with `tellwire.on`. A decorated function stays callable, and is also an
        `EntityType` for `entity`.

        Args:
            kind: The name of the kind, or its `EntityType`.
            store: Where the states and reminders are persisted: a URL as for `database`, the path of a
                file on the only host, or `:memory:` for tests. The default is the node's
                `database`. With `False`, the states are kept only in memory: they move between
                hosts, but are lost in a crash or when the last host stops.
            idle_after: The time, in seconds, after which an idle entity leaves memory. The default
                is two minutes with a store, and never without.
            role: The role that a member needs in order to host the entities.
            concurrency: The maximum number of entities that run at once. The default is 1,024 for
                `async def`, and 8 threads for `def`.
            readable: Whether members and clients may `read`, `observe` and `find` whole states,
                and `read_rows`.
            indexes: Pure functions by name, which return the texts under which `find` lists a
                state: a `str`, several, or `None`. If a function changes but keeps its name, its
                queries fail until the hosts have rebuilt the index after the deploy.
            collections: Up to 16 sorted maps that each entity has besides its state.
            upgrades: Pure functions that each convert a state or a row between the two classes in
                their annotations. They are chained as needed.
            timeout: The time, in seconds, after which a turn is rolled back, and its ask raises
                `ActorFailed`. By default, there is no limit.
            max_attempts: How often a stored message is attempted. The default is 370.
            retry_delay: The first and the longest delay between two attempts, in seconds. The
                default is `(0.1, 10)`.
            keep_replies: How long the replies to `ask_once` are stored. The default is 24 hours.
            max_state_bytes: The encoded size beyond which a turn that grows the state fails. By
                default, there is no limit.
            editable: Whether the kind is readable, and members and clients may also `update`,
                `purge` and `erase` its entities, as its hosts always may.
            only_host: Whether no other member hosts the kind. A node with seeds or a members file
                needs this declaration to store the kind in a file. A second such host is refused.

        Raises:
            MessageError: The handler's signature or its state class is invalid.
            StartError: The node is running, and the store cannot be opened.
            Error: The node is a client, has no `database` for a kind without `store`, or is running
                and already hosts the kind.
        """
        declared = entity_types(kind)
        options = KindOptions(
            declared.kind,
            self._choose_store(store),
            role,
            concurrency,
            timeout,
            max_attempts,
            retry_delay,
            idle_after,
            keep_replies,
            readable,
            max_state_bytes,
            editable,
            only_host=only_host,
            is_in_memory=store is False,
        )
        names = caller_locals()
        return self._host(
            declared,
            lambda handler: EntityKind(
                options, handler, names, upgrades, indexes or {}, collections
            ),
        )

    def task(
        self,
        kind: str | TaskType[Any, Any],
        *,
        store: str | os.PathLike[str] | None = None,
        role: str | None = None,
        concurrency: int | None = None,
        timeout: Seconds = 300.0,
        max_attempts: int | None = None,
        retry_delay: tuple[Seconds, Seconds] | None = None,
        limit: LimitFunction | None = None,
        stop_timeout: Seconds | None = None,
        only_host: bool = False,
    ) -> TaskDecorator:
        """Return a decorator that makes this node run the tasks of a kind.

        A task is a slow step that an entity starts with `EntityContext.start_task`. The handler
        takes the input, and optionally a `TaskContext`, and returns the output. An exception or the
        timeout causes a retry, and so does a crash, so a task may run more than once. The
        timeout starts when the handler does. A decorated function stays callable, and is also a
        `TaskType` for `EntityContext.start_task`.

        `store` must be that of the entities, and defaults to the node's `database`. `concurrency`
        is the number of tasks that run at once on this node: by default 256 for `async def`, and 8
        threads for `def`.

        `limit` returns the `Limit` for an input, which holds across the cluster, or `None` to
        exempt the input. Declare a kind's limit either here or on its `TaskType`. `stop_timeout` is
        the time for which a shutdown waits for running attempts, by default half of its deadline.
        The other options and the errors are those of `entities`.
        """
        declared, chosen = task_types(kind), self._choose_store(store)
        declared = declared._replace(limit=only_limit(declared.kind, declared.limit, limit))
        if declared.limit is not None and not callable(declared.limit):
            raise TypeError("`limit` is a function of the input, such as `lambda _: Limit(…)`")
        options = KindOptions(
            declared.kind, chosen, role, concurrency, timeout, max_attempts, retry_delay
        )
        options.limit, options.stop_timeout = declared.limit, stop_timeout
        options.only_host = only_host
        names = caller_locals()
        return self._host(declared, lambda handler: TaskKind(options, handler, names))

    def verify(self) -> list[VerifyReport]:
        """Load all states, rows and messages of this node's kinds, and return a report per kind.

        The node need not be running. The call blocks, and neither creates nor changes a store. A
        state also fails if it cannot be indexed.

        Raises:
            StartError: A store does not exist, or cannot be opened.
            Error: A store cannot be read.
        """
        stores, reports = dict(self._stores), []
        for kind in list(self._actors.values()):
            if isinstance(kind, HostedKind) and (arguments := self._store_of(kind)):
                if arguments not in stores:
                    if arguments[1] is not None and not Path(arguments[1]).exists():
                        raise StartError(f"the store {arguments[1]} does not exist")
                    stores[arguments] = wait_blocking(_native.open_store_read_only, *arguments)
                reports.append(verify(kind, stores[arguments]))
        return reports

    def _host(self, declared: Types, create: Callable[[Any], HostedKind]) -> Callable[[Any], Any]:
        if self._options["client"]:
            raise Error("a client cannot host entities or tasks")

        def decorate(handler: Any) -> Any:
            kind = create(handler)
            kind.check_handle(declared)
            replies = [each.reply_type for each in kind.handlers]
            if declared.is_task:
                for reply in replies:
                    check_promised_type(declared, reply)
            self._add(kind)
            # The methods of an object may differ in their outputs.
            is_ambiguous = declared.is_task and any(each != replies[0] for each in replies)
            state, reply = kind.handlers[0].state_type, None if is_ambiguous else replies[0]
            return as_handle(handler, declared._replace(state=state, reply=reply))

        return decorate

    def _hosting(self, kind: str) -> _native.Hosting:
        actor = self._actors.get(f"/entity/{kind}")
        if not isinstance(actor, HostedKind) or actor.hosting is None:
            raise Error(f"this call requires a running host of the kind `{kind}`")
        return actor.hosting

    def _task_limit(self, kind: str) -> LimitFunction | None:
        actor = self._actors.get(f"/entity/{kind}")
        return actor.kind.limit if isinstance(actor, HostedKind) else None

    def _choose_store(
        self, store: str | os.PathLike[str] | Literal[False] | None
    ) -> str | os.PathLike[str] | NodeDatabase | None:
        if store is None and (url := self._options["database"]) is not None:
            return NodeDatabase(url)
        return None if store is False else store

    def _adopt_database(self, native: _native.Node) -> None:
        """Share the store that the started node has opened, because a file opens only once."""
        if (url := self._options["database"]) is not None:
            self._stores[store_arguments(NodeDatabase(url))] = native.store()

    def _store_of(self, actor: Actor) -> _StoreArguments | None:
        if not isinstance(actor, HostedKind) or actor.kind.store is None:
            return None
        return store_arguments(self._options.get("test_store") or actor.kind.store)

    def _missing_store(self, actor: Actor) -> _StoreArguments | None:
        """Return the arguments for opening the store of a kind, unless it is open."""
        arguments = self._store_of(actor)
        return None if arguments in self._stores else arguments
