"""The contexts of entities and tasks: the details of a turn, and its effects."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, TypeVar, overload

from tellwire import _native
from tellwire._collections import Collection, Id, V
from tellwire._context import MessageContext
from tellwire._entity_ref import Entity
from tellwire._errors import Error, MessageError
from tellwire._gate import check_attempt, checkpoint
from tellwire._handles import (
    EntityType,
    M,
    TaskType,
    Types,
    handle_types,
    split_reply_type,
    task_types,
)
from tellwire._limits import GiveUp, Limit, limit_of, only_limit
from tellwire._messages import kind_of
from tellwire._native import Effect
from tellwire._outputs import read_output
from tellwire._port import wait
from tellwire._refs import encode_published
from tellwire._rows import Rows
from tellwire._states import encode, encode_checked
from tellwire._times import EPOCH, duration, since_epoch
from tellwire._trees import Encoded
from tellwire._unknown_fields import TurnObjects
from tellwire._values import read_declared

if TYPE_CHECKING:
    from typing_extensions import TypeForm

    from tellwire._entities import HostedKind

R = TypeVar("R")

AFTER_FORGET = (
    "cannot add a row or a reminder after `forget`; to start over, reset the state and `clear` the "
    "collections instead"
)
CHANGED_AFTER_FORGET = (
    "cannot change the state after `forget`, which would discard the change; call `forget` last, "
    "or, to start over, reset the state instead"
)


class Reminder(NamedTuple):
    """The delivery details of a reminder, a post, a request or a continuation."""

    name: str | None
    """The name of the reminder, or `None` for any other stored message."""
    missed: int
    """The number of later occurrences that are also due, and that this message stands for."""
    attempt: int
    """The number of the attempt, starting at 1."""
    token: int
    """An idempotency key, which is the same for all attempts of an occurrence."""


@dataclass(frozen=True)
class GaveUp:
    """The outcome of a request or a task that has ended without a reply.

    The receiver of a request has committed nothing, but a task may have had its external effect.
    """

    attempts: int
    """The number of failed attempts, without those that were interrupted."""
    error: str
    is_cancelled: bool
    """Whether `cancel_task` has ended the task."""

    def __bool__(self) -> bool:
        """Return `False`, so that `if cx.outcome(bool):` does not take this for a success."""
        return False


class Refuse(Exception):
    """Raised by an entity's handler to discard the changes of its turn, and answer with `reply`.

    Unlike any other exception, a refusal is final: `ask_once` stores the reply, and a post, a
    reminder or a request is consumed without a retry.
    """

    _is_refusal = True

    def __init__(self, reply: object = None) -> None:
        super().__init__()
        self.reply = reply


class TurnContext(MessageContext):
    """The part of a context that entities and tasks share."""

    _actor: HostedKind

    def __init__(self, kind: HostedKind, letter: _native.Letter, turn: _native.Turn) -> None:
        super().__init__(kind, letter)
        self._turn = turn
        self._effects: list[Effect] | None = []
        """`None` once the turn has ended."""

    @property
    def number(self) -> int:
        """A fencing token for external writes, which grows with each change of hosts."""
        return self._turn.number

    @property
    def now(self) -> datetime:
        """The time at the start of the turn, in UTC, by the clock of the store or of the test."""
        return EPOCH + self._turn.now

    def checkpoint(self) -> None:
        """Do for a thread what each `await` does for an `async def` handler.

        The call blocks while the node has no lease.

        Raises:
            asyncio.CancelledError: The turn is over, for example because of an eviction, a timeout
                or `cancel_task`.
        """
        checkpoint(self._turn)


class TaskContext(TurnContext):
    """The details of an attempt of a task."""

    @property
    def token(self) -> int:
        """An idempotency key of 128 bits, which is the same for all attempts of the task."""
        stored = self._turn.stored
        return Reminder(*stored).token if stored else int(self._turn.key, 16)

    @property
    def attempt(self) -> int:
        """The number of the attempt, starting at 1. Interrupted attempts are not counted."""
        stored = self._turn.stored
        return Reminder(*stored).attempt if stored else 1

    @property
    def is_cancelled(self) -> bool:
        """Whether the attempt is over, so that its output would be ignored."""
        return not self._turn.is_awaited

    async def cancelled(self) -> None:
        """Wait until `is_cancelled` is true."""
        await wait(self._turn.abandoned)

    def publish(self, group: str, message: object) -> None:
        """Publish a message to a group at once, for example to report progress without a commit.

        A retry publishes its messages again. Once the attempt has ended, the call raises
        `asyncio.CancelledError`. The other errors are those of `Group.publish`.
        """
        check_attempt(self._turn)
        self.node.group(group).publish(message)

    if not TYPE_CHECKING:
        # After an `AttributeError`, each retry would repeat the work before the call.
        def __getattr__(self, name: str) -> object:
            if name in ("start_task", "request"):
                return _refuse_in_task
            return object.__getattribute__(self, name)


class EntityContext(TurnContext):
    """The metadata of an entity's current message, and the effects of its turn.

    The effects are committed together with the state, and discarded if the handler raises. They
    raise `Error` if the kind has no store or the turn has ended, and `MessageError` for an invalid
    message. An effect that exceeds a limit fails the turn when the handler returns.
    """

    _state: Any = None
    _forgotten_state: Encoded | None = None
    """The state at the latest call of `forget`."""
    _has_added_after_forget = False
    _started_tasks: Counter[str] | None = None
    _rows: Mapping[Collection[Any, Any], Rows[Any, Any]] = MappingProxyType({})
    _objects: TurnObjects | None = None
    """Created on demand, because most turns have neither rows nor unknown fields."""

    @property
    def key(self) -> str:
        """The key of the entity."""
        return self._turn.key

    @property
    def reminder(self) -> Reminder | None:
        """The details of the current stored message, or `None` for a tell or an ask."""
        stored = self._turn.stored
        return Reminder(*stored) if stored else None

    def rows(self, collection: Collection[Id, V]) -> Rows[Id, V]:
        """Return one of this entity's collections.

        Raises:
            Error: The kind has not declared the collection.
        """
        if collection not in self._rows:
            values = self._actor.collections.get(collection)
            if values is None:
                text = f"the kind has no collection `{collection.name}` with these types; "
                raise Error(text + "pass it to `Node.entities` in `collections`")
            rows = Rows(collection, values, self._open_turn, self._turn_objects(), self._check_kept)
            self._rows = {**self._rows, collection: rows}
        return self._rows[collection]

    def set_reminder(
        self,
        name: str,
        message: object,
        *,
        after: float | timedelta | None = None,
        at: datetime | None = None,
        every: float | timedelta | None = None,
        cron: str | None = None,
        zone: str = "UTC",
    ) -> None:
        """Send `message` to this entity later, even after a crash or a restart of the cluster.

        Pass one of `after`, `at`, `every` and `cron`. Numbers are seconds, and `zone` is the time
        zone of a cron expression. Setting a name again replaces the reminder.

        Raises:
            Error: The kind has no store, or the turn has ended.
            MessageError: The entity does not accept the message.
            ValueError: The schedule is invalid.
        """
        self._check_kept()
        own, schedule = self._own(message), _schedule(after, at, every, cron, zone)
        self._durable("reminders").append(Effect.set_reminder(name, schedule, own))

    def occurrences(
        self, *, every: float | timedelta | None = None, cron: str | None = None, zone: str = "UTC"
    ) -> Iterator[datetime]:
        """Iterate over the times that the current reminder stands for, including missed times.

        Pass the schedule as it was passed to `set_reminder`. The times are in UTC.

        Raises:
            Error: The current message is not a reminder.
            ValueError: The schedule is invalid.
        """
        reminder, first = self.reminder, self._turn.scheduled
        if reminder is None or reminder.name is None:
            raise Error("only a reminder has occurrences")
        if (every is None) == (cron is None):
            raise ValueError("occurrences require exactly one of `every` and `cron`")
        return _occurrences(_schedule(None, None, every, cron, zone), first, reminder.missed)

    def cancel_reminder(self, name: str) -> None:
        """Cancel a reminder, even if it is already due. An unknown name is ignored."""
        self._durable("reminders").append(Effect.cancel_reminder(name))

    def post(self, to: Entity[Any, M, Any], message: M, *, at: datetime | None = None) -> None:
        """Send a message to an entity in the same store, with exactly-once effect.

        The message survives crashes and restarts, and is not delivered before `at`. If its handler
        raises, the message is retried, and eventually parked.
        """
        time = None if at is None else since_epoch(at)
        self._durable("posts").append(Effect.post(*_names(to), encode_checked(message), time))

    def request(self, to: Entity[Any, M, Any], message: M, *, then: object) -> None:
        """Post a message to an entity, and have the reply posted back.

        This entity later receives the continuation `then` exactly once, and reads the reply with
        `outcome`. Neither entity waits for the other.
        """
        effect = Effect.request(*_names(to), encode_checked(message), self._own(then))
        self._durable("requests").append(effect)

    def publish(self, group: str, message: object) -> None:
        """Publish a message to a group after the commit, and not at all after a rollback.

        If the outcome of the commit is unknown, the subscribers get a `Gap`. A kind without a store
        publishes when the handler has returned. An invalid group name fails the turn.
        """
        self._open_effects().append(Effect.publish(group, encode_published(message)))

    def start_task(
        self, kind: TaskType[M, Any] | str, message: M, *, then: object, limit: Limit | None = None
    ) -> str:
        """Start a task once this turn is committed, and return its ID for `cancel_task`.

        `kind` is a name, or a `TaskType`, with which type checkers check the input. `limit` takes
        the place of the limit that the `TaskType`, or the kind on this node, declares.

        When the task ends, this entity receives the continuation `then` exactly once, and reads the
        output with `outcome`. The ID is `kind/token`, with the task's token in hexadecimal, or
        `kind/limit/key/token` for a task with a limit.
        """
        effects, declared = self._durable("tasks"), task_types(kind)
        kind, limit = declared.kind, limit or self._declared_limit(declared, message)
        fields = None if limit is None else limit._for_extension()
        started = self._started_tasks = self._started_tasks or Counter()
        task = self._turn.task_id(kind, started[kind], fields)
        effects.append(Effect.start_task(task, encode_checked(message), self._own(then), fields))
        started[kind] += 1
        return task

    def cancel_task(self, task: str) -> None:
        """Cancel a task once this turn is committed, unless the task has ended.

        The task still has exactly one outcome: its output if it has finished first, or `GaveUp`.

        Raises:
            ValueError: `task` is not an ID from `start_task`.
        """
        self._durable("tasks").append(Effect.cancel_task(task))

    @overload
    def outcome(self, reply: TaskType[Any, R] | EntityType[Any, Any, R]) -> R | GaveUp: ...
    @overload
    def outcome(self, reply: TypeForm[R]) -> R | GaveUp: ...
    @overload
    def outcome(self, reply: Any = None) -> Any: ...
    def outcome(self, reply: Any = None) -> Any:
        """Return the reply to a request, the output of a task, or `GaveUp`, in a continuation.

        `reply` is the type of the reply or the output, or the handle of the kind that produces it.

        Raises:
            Error: The current message is not a continuation.
            UnexpectedReply: The outcome does not have the type `reply`, or a task's output
                contradicts its handle.
        """
        has_reply, content = self._turn.outcome()
        if not has_reply:
            return GaveUp(*content)
        if (handle := handle_types(reply)) and handle.is_task:
            return read_output(handle, content)
        return read_declared(content, *split_reply_type(reply))

    def forget(self) -> None:
        """Stop the entity after the current message, and delete its state, rows and reminders.

        This includes the earlier changes of the current turn. The turn fails if it changes the
        state, puts a row or sets a reminder after this call; to start over, reset the state and
        use `Rows.clear` instead.
        """
        effects = self._open_effects()
        self._forgotten_state = encode(self._state)
        effects.append(Effect.forget())

    def _check_kept(self) -> None:
        """Fail the turn if `forget` would delete a new row or reminder."""
        if self._forgotten_state is not None:
            self._has_added_after_forget = True
            raise Error(AFTER_FORGET)

    def _declared_limit(self, declared: Types, message: object) -> Limit | None:
        kind = declared.kind
        function = only_limit(kind, declared.limit, self._actor.node._task_limit(kind))
        return limit_of(kind, function, message)

    def _turn_objects(self) -> TurnObjects:
        self._objects = self._objects or TurnObjects()
        return self._objects

    def _own(self, message: object) -> Encoded:
        if kind_of(message).name not in self._actor.names:
            raise MessageError(f"{self._actor.path} does not accept {type(message).__name__}")
        return encode_checked(message)

    def _durable(self, name: str) -> list[Effect]:
        if self._actor.kind.store is None:
            raise Error(f"{name} require a store; pass `store` to `Node.entities`")
        return self._open_effects()

    def _open_turn(self) -> _native.Turn:
        self._open_effects()
        return self._turn

    def _open_effects(self) -> list[Effect]:
        return reject_late_change() if self._effects is None else self._effects


def reject_late_change() -> NoReturn:
    """Raise the error for a change after the end of the turn."""
    raise Error(
        "an entity's generator or background task runs after the turn, and cannot change the state "
        "or add effects; make the changes before the handler returns"
    )


def _refuse_in_task(*_: object, **__: object) -> NoReturn:
    text = "a task cannot start a task or a request, because it receives no outcome; "
    raise GiveUp(text + "start the next step from the entity's continuation")


def _names(to: Entity) -> tuple[str, str]:
    if not isinstance(to, Entity):
        raise TypeError('the receiver must be an entity, such as `cx.node.entity("cart", "ada")`')
    return to.kind, to.key


def _occurrences(
    schedule: _native.Schedule, time: timedelta | None, missed: int
) -> Iterator[datetime]:
    for _ in range(1 + missed):
        if time is None:
            return
        yield EPOCH + time
        time = schedule.following(time)


def _schedule(
    after: float | timedelta | None,
    at: datetime | None,
    every: float | timedelta | None,
    cron: str | None,
    zone: str,
) -> _native.Schedule:
    if [after, at, every, cron].count(None) != 3:
        raise ValueError("a reminder requires exactly one of `after`, `at`, `every` and `cron`")
    if cron is not None:
        return _native.Schedule.cron(cron, zone)
    if at is not None:
        return _native.Schedule.at(since_epoch(at))
    time = every if after is None else after
    delay = duration(time or 0)
    if after is not None:
        return _native.Schedule.after(max(delay, timedelta(0)))
    if delay <= timedelta(0):
        raise ValueError("the period of a reminder must be positive")
    return _native.Schedule.every(delay)
