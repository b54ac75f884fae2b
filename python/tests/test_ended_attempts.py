"""How an attempt ends: the exceptions that control it, its last effects, and its limit."""

import asyncio
import builtins
import pickle
import sys
import threading
from contextlib import suppress
from datetime import timedelta

import pytest
from test_overload import Cancel, Done, Job, Started, host_senders

import tellwire
from tellwire import GaveUp, GiveUp, Limit, Refuse, RetryAfter, testing

needs_groups = pytest.mark.skipif(sys.version_info < (3, 11), reason="needs exception groups")


def nested(*errors: Exception) -> Exception:
    return builtins.ExceptionGroup("outer", [builtins.ExceptionGroup("inner", errors)])


def one_at_a_time(job: Job) -> Limit | None:
    return Limit(job.tenant, concurrency=1) if job.tenant else None


async def start(node: tellwire.Node, sender: str, tenant: str = "t") -> str:
    return await node.entity("sender", sender).ask(Job(tenant), str, timeout=60)


async def test_chosen_delays_use_no_attempts_and_pause_the_key() -> None:
    node, clock, times = tellwire.Node("Test"), testing.Clock(), []

    @node.task("call", store=":memory:", max_attempts=1, limit=one_at_a_time)
    async def call(_: Job, cx: tellwire.TaskContext) -> None:
        times.append(cx.now)
        if len(times) <= 3:
            raise RetryAfter(600)

    outcomes = host_senders(node, call)
    async with testing.isolated(node, clock=clock):
        await start(node, "a")
        await start(node, "b")
        await clock.advance(hours=1)
        assert [(await outcomes.get())[1] for _ in range(2)] == [None, None]
    assert all(times[index + 1] - times[index] >= timedelta(0, 600) for index in range(3))


@needs_groups
@pytest.mark.parametrize(
    ("errors", "runs", "delay"),
    [
        ([GiveUp("rejected")], 1, 0),
        ([RetryAfter(60), ValueError("a bug"), GiveUp("rejected")], 1, 0),
        ([RetryAfter(60), RetryAfter(600)], 2, 600),
        ([ValueError("a bug"), RetryAfter(600)], 2, 600),
    ],
)
async def test_task_is_controlled_from_within_an_exception_group(errors, runs, delay) -> None:
    node, clock, times = tellwire.Node("Test"), testing.Clock(), []

    @node.task("call", store=":memory:")
    async def call(_: Job, cx: tellwire.TaskContext) -> None:
        times.append(cx.now)
        if cx.attempt == 1:
            raise nested(*errors)

    outcomes = host_senders(node, call)
    async with testing.isolated(node, clock=clock):
        await start(node, "a")
        await clock.advance(hours=1)
        _, outcome = await outcomes.get()
    assert outcome == (None if delay else GaveUp(1, "GiveUp: rejected", is_cancelled=False))
    assert len(times) == runs
    assert times[-1] - times[0] >= timedelta(0, delay)


@needs_groups
async def test_entity_refuses_from_within_an_exception_group_unless_it_also_fails() -> None:
    async with testing.cluster(1) as (node,):

        @node.entities("order", store=False)
        async def order(_: Started, job: Job) -> str:
            raise nested(Refuse("sold out"), *[ValueError("a bug")] * bool(job.tenant))

        assert await node.entity(order, "a").ask(Job(), timeout=60) == "sold out"
        with pytest.raises(tellwire.ActorFailed, match="a bug"):
            await node.entity(order, "a").ask(Job("buggy"), timeout=60)


class ResponseError(Exception):
    """Cannot be unpickled, like the errors of many HTTP clients."""

    def __init__(self, text: str, *, status: int) -> None:
        super().__init__(f"{status} {text}")


def test_every_public_exception_can_be_pickled() -> None:
    public = [getattr(tellwire, name) for name in tellwire.__all__]
    classes = [each for each in public if isinstance(each, type) and issubclass(each, Exception)]
    cause = ResponseError("slow down", status=429)
    errors = [RetryAfter(1.5), RetryAfter(1, cause), GiveUp(cause), Refuse(Job("t"))]
    for cls in set(classes) - {RetryAfter}:
        errors.append(cls("text"))
        errors[-1].reason = "link_lost"
    for error in errors:
        copy = pickle.loads(pickle.dumps(error))
        assert (type(copy), str(copy), vars(copy)) == (type(error), str(error), vars(error))


async def test_cleanup_may_report_to_an_entity_but_publishes_no_progress() -> None:
    refused = []
    async with testing.cluster(1) as (node,):
        reports = asyncio.Queue()

        @node.entities("log", store=False)
        async def log(_: Started, job: Job) -> None:
            reports.put_nowait(job)

        @node.task("call", store=":memory:", timeout=0.3, max_attempts=1)
        async def call(_: Job, cx: tellwire.TaskContext) -> None:
            try:
                await asyncio.Event().wait()
            finally:
                try:
                    cx.publish("tokens", Done())
                except asyncio.CancelledError as error:
                    refused.append(error)
                await node.entity(log, "a").send(Job("half"))

        host_senders(node, call)
        await start(node, "a")
        assert await asyncio.wait_for(reports.get(), 20) == Job("half")
    assert len(refused) == 1


@pytest.mark.parametrize("place", ["def", "late cleanup", "to_thread"])
async def test_ended_attempt_sends_nothing(place: str) -> None:
    node, resume, refused = tellwire.Node("Test"), threading.Event(), []
    loop, finished = asyncio.get_running_loop(), asyncio.Event()

    def send(cx: tellwire.TaskContext) -> None:
        for effect in (
            lambda: cx.publish("tokens", Done()),
            lambda: node.group("tokens").publish(Done()),
            lambda: node.entity("sender", "b").tell(Done()),
        ):
            try:
                effect()
            except asyncio.CancelledError as error:
                refused.append(error)
        loop.call_soon_threadsafe(finished.set)

    def blocking(_: Job, cx: tellwire.TaskContext) -> None:
        resume.wait(60)
        send(cx)

    async def awaiting(job: Job, cx: tellwire.TaskContext) -> None:
        if place == "to_thread":
            return await asyncio.to_thread(blocking, job, cx)
        try:
            await asyncio.Event().wait()
        finally:
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(2.2)
            send(cx)

    host = node.task("call", store=":memory:", timeout=0.3, max_attempts=1)
    outcomes = host_senders(node, host(blocking if place == "def" else awaiting))
    async with testing.isolated(node), node.group("tokens").subscribe(Job | Done) as feed:
        await start(node, "a")
        assert isinstance((await outcomes.get())[1], GaveUp)
        resume.set()
        await finished.wait()
        node.group("tokens").publish(Job())
        assert await anext(feed) == Job()
    assert len(refused) == 3


@pytest.mark.parametrize("place", ["def", "cleanup", "sibling"])
async def test_attempt_counts_towards_its_limit_until_its_cleanup_has_ended(place: str) -> None:
    node, events, resume = tellwire.Node("Test"), [], threading.Event()
    loop, began = asyncio.get_running_loop(), asyncio.Event()

    def begin() -> bool:
        events.append("began")
        loop.call_soon_threadsafe(began.set)
        return len(events) == 1

    def blocking(_: Job) -> None:
        if begin():
            resume.wait(60)
            events.append("cleaned up")

    async def hang() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.to_thread(resume.wait, 60)
            events.append("cleaned up")

    async def fail() -> None:
        await asyncio.sleep(0.01)
        raise GiveUp

    async def awaiting(_: Job) -> None:
        if begin():
            await (asyncio.gather(hang(), fail()) if place == "sibling" else hang())

    host = node.task("call", store=":memory:", limit=one_at_a_time)
    outcomes = host_senders(node, host(blocking if place == "def" else awaiting))
    async with testing.isolated(node):
        await start(node, "a")
        await began.wait()
        await start(node, "b")
        if place != "sibling":
            await node.entity("sender", "a").ask(Cancel(), timeout=60)
        assert (await outcomes.get())[0] == "a"
        loop.call_later(0.3, resume.set)
        assert await outcomes.get() == ("b", None)
    assert events == ["began", "cleaned up", "began"]


@pytest.mark.parametrize("place", ["def", "async def"])
async def test_handler_that_never_returns_stops_counting_towards_its_limit(place: str) -> None:
    node, resume = tellwire.Node("Test", stall_timeout=0.5), threading.Event()
    loop, began = asyncio.get_running_loop(), asyncio.Event()

    def blocking(_: Job) -> None:
        if not began.is_set():
            loop.call_soon_threadsafe(began.set)
            resume.wait()

    async def awaiting(_: Job) -> None:
        is_first = not began.is_set()
        began.set()
        while is_first and not resume.is_set():
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(0.01)

    host = node.task("call", store=":memory:", limit=one_at_a_time)
    outcomes = host_senders(node, host(blocking if place == "def" else awaiting))
    async with testing.isolated(node):
        try:
            await start(node, "a")
            await began.wait()
            await start(node, "b")
            await node.entity("sender", "a").ask(Cancel(), timeout=60)
            assert (await outcomes.get())[0] == "a"
            assert await asyncio.wait_for(outcomes.get(), 30) == ("b", None)
        finally:
            resume.set()


async def test_task_that_starts_a_task_gives_up_at_once() -> None:
    async with testing.cluster(1) as (node,):

        @node.task("call", store=":memory:", max_attempts=3)
        async def call(job: Job, cx: tellwire.TaskContext) -> None:
            cx.start_task("call", job, then=Done())

        outcomes = host_senders(node, call)
        await start(node, "a")
        assert (await outcomes.get())[1].attempts == 1


async def test_limit_function_exempts_an_input() -> None:
    async with testing.cluster(1) as (node,):

        @node.task("call", store=":memory:", limit=one_at_a_time)
        async def call(_: Job) -> None: ...

        outcomes = host_senders(node, call)
        assert "/limit/" not in await start(node, "a", tenant="")
        assert await outcomes.get() == ("a", None)


async def test_limit_is_declared_once() -> None:
    handle = tellwire.TaskType[Job, None]("call", limit=lambda _: Limit("all", concurrency=9))

    async def call(_: Job) -> None: ...

    async with testing.cluster(1) as (node,):
        with pytest.raises(tellwire.Error, match="two limits"):
            node.task(handle, store=":memory:", limit=one_at_a_time)
        node.task("call", store=":memory:", limit=one_at_a_time)(call)
        host_senders(node, handle)
        with pytest.raises(tellwire.ActorFailed, match="two limits"):
            await start(node, "a")


async def test_host_applies_its_limit_to_tasks_that_have_none() -> None:
    running, counts = set(), []
    async with testing.cluster(1) as (node,):
        outcomes = host_senders(node, "call")
        for sender in "abcd":
            await start(node, sender)

        @node.task("call", store=":memory:", max_attempts=1, limit=one_at_a_time)
        async def call(_: Job, cx: tellwire.TaskContext) -> int:
            running.add(cx.token)
            counts.append(len(running))
            await asyncio.sleep(0.1)
            running.remove(cx.token)
            return cx.attempt

        assert [(await outcomes.get())[1] for _ in range(4)] == [1] * 4
    assert counts == [1] * 4
