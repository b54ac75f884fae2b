"""The gate of a turn, which suspends and cancels a handler together with the tasks that it starts.

`wait_for`, `gather` and `TaskGroup` run their work in new tasks. A task factory therefore puts each
task that is created during a turn behind the turn's gate, until the handler has ended.

An interruption cancels only the handler, and asyncio passes the cancellation on, because a second
cancellation would abort a task's cleanup. The other tasks are held meanwhile. Those that no parent
cancels are then cancelled by the gate, one generation at a time.
"""

from __future__ import annotations

import asyncio
import sys
import threading
import time
import types
from collections.abc import Callable, Coroutine, Generator
from contextlib import suppress
from contextvars import Context, ContextVar
from functools import partial
from typing import Any

from tellwire import _native
from tellwire._port import current, wait, wait_blocking
from tellwire._stalls import WatchedCoroutines, suspended

_Coroutine = Coroutine[Any, Any, Any]


class Gate:
    """Lets the code of a turn run only while the node has a lease and still waits for the turn."""

    def __init__(
        self, turn: _native.Turn, entity: object, variables: Context, *, is_attempt: bool
    ) -> None:
        """`variables` is the turn's own context, which no other turn sees."""
        self._variables = variables
        self.run_step: Callable[..., Any] = _call
        """Calls a `def` handler, or each step of an `async def` handler and of its tasks."""
        self._turn, self._entity, self._is_attempt = turn, entity, is_attempt
        self._runner: object = None
        """The task or the thread of the handler, while the handler is running."""
        self._tasks: dict[Any, int] = {}
        """The unfinished tasks, each with its number of ancestors in this turn."""
        self._cancelled: set[object] = set()
        self._cleaning_up: set[object] = set()
        """The tasks that have received their cancellation, and their new child tasks."""
        self._interrupted_at: float | None = None
        self._watch: _native.Running | None = None
        self._on_interrupt: Callable[[], None] | None = None
        self._slot: _native.Slot | None = None
        """Makes an interrupted attempt count towards its limit while its tasks clean up."""

    async def run(
        self, stalls: WatchedCoroutines, function: Callable[..., _Coroutine], *arguments: object
    ) -> Any:
        """Run an `async def` handler in the current task."""
        loop, port = asyncio.get_running_loop(), current()
        if not isinstance(factory := loop.get_task_factory(), _TaskFactory):
            loop.set_task_factory(_TaskFactory(factory))
        task = self._runner = asyncio.current_task()
        assert task is not None
        self._tasks[task] = 0
        self._variables.run(_current.set, self)
        try:
            coroutine = self._variables.run(function, *arguments)
            self._on_interrupt = partial(stalls.watch, task, coroutine)
            return await self._steps(coroutine, self._variables.run)
        except Exception:
            # `gather` leaves the siblings of a failed call running, but the attempt is over.
            if self._is_attempt:
                self._cancelled.add(task)
                self._interrupt()
            raise
        finally:
            self._runner = self._on_interrupt = None
            self._forget(task)
            stalls.forget(task)
            if self._watch is not None:
                port.actors.pop(self._watch.number, None)
                self._watch.cancel()
            # The task goes on to handle other turns.
            if sys.version_info >= (3, 11):
                while self._interrupted_at is not None and task.uncancel():
                    pass

    def run_blocking(self, function: Callable[..., Any], *arguments: object) -> Any:
        """Run a `def` handler. A thread can be suspended only at a checkpoint."""
        self._runner = current_runner()
        self._variables.run(_current.set, self)
        try:
            checkpoint(self._turn)
            return self.run_step(self._variables.run, function, *arguments)
        finally:
            self._runner = None

    async def _run_child(self, coroutine: _Coroutine, depth: int) -> Any:
        # An eager task takes its first step before the task factory can adopt it.
        if (task := asyncio.current_task()) is not None:
            self._adopt(task, depth)
        return await self._steps(coroutine, _call)

    @types.coroutine
    def _steps(self, coroutine: _Coroutine, call: Callable[..., Any]) -> Generator[Any, Any, Any]:
        """Drive a coroutine through `call`, and pass the gate before each of its steps."""
        error: BaseException | None = None
        awaited = None
        while True:
            is_open = self._interrupted_at is None and self._turn.may_run
            if not is_open and not isinstance(error, GeneratorExit):
                error = yield from self._hold(error, awaited).__await__()
            try:
                run = _call if self._runner is None else self.run_step
                awaited = run(call, coroutine.send if error is None else coroutine.throw, error)
            except StopIteration as stop:
                return stop.value
            finally:
                error = None
            # Most handlers never wait, and so need no notification.
            if self._watch is None and self._runner is not None:
                port = current()
                self._watch = watch = self._turn.abandoned(port.native)
                port.actors[watch.number] = self._interrupt
            try:
                yield awaited
            except BaseException as thrown:
                error = thrown

    async def _hold(self, error: BaseException | None, awaited: object) -> BaseException | None:
        """Wait until a coroutine may be resumed, and return the exception to resume it with."""
        while self._runner is not None and self._interrupted_at is None and not self._turn.may_run:
            try:
                if not await wait(self._turn.resumed):
                    self._interrupt()
                    await asyncio.sleep(0)
            except asyncio.CancelledError as cancellation:
                # A timeout waits for the lease too, because the handler may catch it and continue.
                error = cancellation
        if self._interrupted_at is None:
            return error
        task = asyncio.current_task()
        if task not in self._cleaning_up:
            await self._cancellation(task, error)
            error = asyncio.CancelledError(_INTERRUPTED)
            self._cleaning_up.add(task)
        # Libraries yield with `sleep(0)` while they release a connection, which needs no lease.
        if not self._is_overdue() and (awaited is None or self._turn.has_lease):
            return error
        return asyncio.CancelledError(_INTERRUPTED)

    async def _cancellation(self, task: Any, error: BaseException | None) -> None:
        """Wait until the current task has been cancelled."""
        with suppress(asyncio.CancelledError):
            if not isinstance(error, asyncio.CancelledError) and not self._is_cancelled(task):
                await asyncio.Event().wait()
        # The cause may be the task's own `asyncio.timeout`, after which the task would continue.
        # A further request makes the timeout pass the cancellation on.
        with suppress(asyncio.CancelledError):
            task.cancel()
            await asyncio.sleep(0)

    def _is_overdue(self) -> bool:
        return time.monotonic() > (self._interrupted_at or 0.0) + _CLEANUP_SECONDS

    def _interrupt(self) -> None:
        if self._runner is not None and self._interrupted_at is None:
            self._interrupted_at, self._slot = time.monotonic(), self._turn.slot()
            if self._on_interrupt is not None:
                self._on_interrupt()
            self._cancel_generation()

    def _cancel_generation(self) -> None:
        is_last = self._is_overdue()
        waiting = {
            task: depth
            for task, depth in self._tasks.items()
            if is_last or not self._is_cancelled(task)
        }
        oldest = min(waiting.values(), default=0)
        for task in [task for task, depth in waiting.items() if is_last or depth == oldest]:
            self._cancelled.add(task)
            task.cancel(_INTERRUPTED)
        if self._tasks and not is_last:
            asyncio.get_running_loop().call_later(_GENERATION_SECONDS, self._cancel_generation)

    def _is_cancelled(self, task: Any) -> bool:
        if task in self._cancelled or task in self._cleaning_up:
            return True
        # The handler may be within its own timeout, and would continue after catching that.
        return task is not self._runner and hasattr(task, "cancelling") and task.cancelling() > 0

    def _adopts_new_tasks(self) -> bool:
        """Return whether an `async def` handler runs, or the caller is cleaning up after it."""
        is_cleanup = self._interrupted_at is not None and current_runner() in self._tasks
        return is_cleanup or isinstance(self._runner, asyncio.Task)

    def _adopt(self, task: asyncio.Task[Any], depth: int) -> None:
        if task in self._tasks:
            return
        self._tasks[task] = depth
        task.add_done_callback(self._forget)
        if self._interrupted_at is not None:
            self._cleaning_up.add(task)

    def _forget(self, task: asyncio.Task[Any]) -> None:
        del self._tasks[task]
        if not self._tasks:
            self._slot = None

    def _has_cut_off_caller(self) -> bool:
        """Return whether the caller belongs to an attempt that has ended before its handler."""
        is_abandoned = self._runner is not None and not self._turn.is_awaited
        if self._interrupted_at is None and not is_abandoned:
            return False
        # A task that has received its cancellation may report what it has done so far.
        if current_runner() in self._cleaning_up:
            return self._is_overdue()
        # The callbacks of a shared connection may have inherited the context of the attempt.
        return asyncio._get_running_loop() is None or current_runner() in self._tasks


class _TaskFactory:
    """Creates tasks like the loop's previous factory, behind the gate of the current turn."""

    def __init__(self, previous: Callable[..., Any] | None) -> None:
        self._previous = previous

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, **options: Any) -> Any:
        context = options.get("context")
        gate = _current.get() if context is None else context.get(_current)
        if gate is None or not gate._adopts_new_tasks() or not asyncio.iscoroutine(coroutine):
            return self._create(loop, coroutine, options)
        depth = gate._tasks.get(current_runner(), 0) + 1
        task = self._create(loop, gate._run_child(coroutine, depth), options)
        gate._adopt(task, depth)
        # A task that is cancelled before its first step never awaits the inner coroutine.
        task.add_done_callback(lambda _: coroutine.close())
        return task

    def _create(self, loop: asyncio.AbstractEventLoop, coroutine: Any, options: Any) -> Any:
        if self._previous is not None:
            return self._previous(loop, coroutine, **options)
        return asyncio.Task(coroutine, loop=loop, **options)


def checkpoint(turn: _native.Turn) -> None:
    """Block until a turn may run, or raise `CancelledError` if it never will."""
    while not turn.may_run:
        with suspended():
            if not wait_blocking(turn.resumed):
                raise asyncio.CancelledError(_INTERRUPTED)


def check_attempt(turn: _native.Turn | None = None) -> None:
    """Raise `CancelledError` if the caller belongs to an attempt of a task that has ended.

    `turn` is the attempt, for a caller that may not have inherited its context.
    """
    gate = _current.get()
    is_cut_off = gate is not None and gate._is_attempt and gate._has_cut_off_caller()
    if is_cut_off or (turn is not None and not turn.is_awaited):
        raise asyncio.CancelledError(_INTERRUPTED)


def _call(function: Callable[..., Any], *arguments: object) -> Any:
    return function(*arguments)


def current_runner() -> object:
    """Return the running task, or the current thread if the thread has no event loop."""
    has_loop = asyncio._get_running_loop() is not None
    return (has_loop and asyncio.current_task()) or threading.current_thread()


def is_handler_of(entity: object) -> bool:
    """Return whether the caller is the entity's handler itself, and not a task that it started."""
    gate = _current.get()
    return gate is not None and gate._entity == entity and gate._runner is current_runner()


_current: ContextVar[Gate | None] = ContextVar("tellwire gate", default=None)
_GENERATION_SECONDS = 0.05
"""How long cancelled tasks have to cancel their own children, before the gate does."""
_CLEANUP_SECONDS = 2.0
"""How long cancelled code may still await, for example to close a connection, given a lease."""
_INTERRUPTED = "the turn was stopped on this node before the handler finished"
