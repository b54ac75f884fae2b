"""Overloaded actors and entities, the limits of tasks, and the retries that a task chooses."""

import asyncio
import time
from collections import Counter
from datetime import timedelta

import pytest

import tellwire
from tellwire import GaveUp, Limit, testing


@tellwire.message("overload.v1.Job")
class Job:
    tenant: str = ""


@tellwire.message("overload.v1.Done")
class Done:
    pass


@tellwire.message("overload.v1.Cancel")
class Cancel:
    pass


@tellwire.message("overload.v1.Started")
class Started:
    task: str = ""


def host_senders(node: tellwire.Node, task, **options) -> asyncio.Queue:
    """Host entities that start a task for each job, and return the queue of the outcomes."""
    outcomes = asyncio.Queue()

    @node.entities("sender", store=":memory:")
    async def sender(
        state: Started, message: Job | Done | Cancel, cx: tellwire.EntityContext
    ) -> str:
        if isinstance(message, Job):
            state.task = cx.start_task(task, message, then=Done(), **options)
        elif isinstance(message, Cancel):
            cx.cancel_task(state.task)
        else:
            outcomes.put_nowait((cx.key, cx.outcome()))
        return state.task

    return outcomes


@pytest.mark.parametrize("load", [1.25, 2.5, 10])
@pytest.mark.parametrize("target", ["actor", "thread", "entity"])
async def test_overloaded_handler_answers_most_of_what_it_handles(target: str, load: float):
    node, handled = tellwire.Node("Test"), set()

    @node.actor("/user/actor")
    async def actor(job: Job) -> None:
        handled.add(job.tenant)
        await asyncio.sleep(0.05)

    @node.actor("/user/thread")
    def thread(job: Job) -> None:
        handled.add(job.tenant)
        time.sleep(0.05)

    @node.entities("entity", store=False)
    async def entity(_: Started, job: Job) -> None:
        await actor(job)

    async with testing.isolated(node):
        ref = node.entity("entity", "a") if target == "entity" else node.resolve(f"/user/{target}")
        await ref.ask(Job(), timeout=30)
        asks, first_refused, began = [], None, time.monotonic()

        async def ask(number: int) -> str:
            nonlocal first_refused
            try:
                await ref.ask(Job(str(number)), timeout=1)
            except tellwire.AskTimeout:
                return "timed out"
            except tellwire.AskError:
                first_refused = first_refused or len(asks)
                return "refused"
            return "answered"

        while first_refused is None or len(asks) < first_refused + 40 * load:
            assert time.monotonic() < began + 60, "nothing was refused"
            asks.append(asyncio.create_task(ask(len(asks))))
            await asyncio.sleep(began + len(asks) / (20 * load) - time.monotonic())
        ends = list(enumerate(await asyncio.gather(*asks)))[first_refused:]
    # The handler is busy throughout, so the asks that it has handled are its capacity.
    of_handled = Counter(end for number, end in ends if str(number) in handled)
    assert of_handled["answered"] >= 0.9 * of_handled.total() > 0
    assert of_handled["refused"] == 0


@pytest.mark.parametrize("declared_by", ["task", "type", "call"])
async def test_tenant_stays_within_its_limit_and_delays_no_other(declared_by: str):
    node, running, tokens, release = tellwire.Node("Test"), Counter(), set(), asyncio.Event()

    def limit(job: Job) -> Limit:
        return Limit(job.tenant, concurrency=2, rate=(1000, timedelta(seconds=1)))

    kind = tellwire.TaskType[Job, None]("call", limit=limit if declared_by == "type" else None)
    both_running = asyncio.Event()

    @node.task(kind, store=":memory:", limit=limit if declared_by == "task" else None)
    async def call(job: Job, cx: tellwire.TaskContext) -> None:
        tokens.add(cx.token)
        running[job.tenant] += 1
        if running["greedy"] == 2:
            both_running.set()
        if job.tenant == "greedy":
            await release.wait()

    options = {"limit": limit(Job("all"))} if declared_by == "call" else {}
    outcomes = host_senders(node, kind if declared_by == "type" else "call", **options)
    async with testing.isolated(node):
        greedy = node.entity("sender", "greedy")
        tasks = [await greedy.ask(Job("greedy"), str) for _ in range(6)]
        await both_running.wait()
        if not options:
            node.entity("sender", "modest").tell(Job("modest"))
            assert await outcomes.get() == ("modest", None)
        await greedy.ask(Cancel(), str)
        _, outcome = await outcomes.get()
        assert outcome.is_cancelled
        assert running["greedy"] == 2
        release.set()
        assert [await outcomes.get() for _ in range(5)] == [("greedy", None)] * 5
    assert {int(task.rpartition("/")[2], 16) for task in tasks[:5]} <= tokens


async def test_task_names_its_delay_or_gives_up():
    node, clock, times = tellwire.Node("Test"), testing.Clock(), []

    @node.task("call", store=":memory:")
    async def call(_: Job, cx: tellwire.TaskContext) -> None:
        times.append(cx.now)
        if cx.attempt == 1:
            raise tellwire.RetryAfter(3600, "too many requests")
        raise tellwire.GiveUp("unknown account")

    outcomes = host_senders(node, call)
    async with testing.isolated(node, clock=clock):
        await node.entity("sender", "a").ask(Job(), str)
        await clock.advance(3700)
        _, outcome = await outcomes.get()
    assert outcome == GaveUp(2, "GiveUp: unknown account", is_cancelled=False)
    assert 3600 <= (times[1] - times[0]).total_seconds() < 3700


@pytest.mark.parametrize(
    ("stop_timeout", "deadline"), [(0.1, 3600), (None, 0.5)], ids=["kind", "node"]
)
async def test_stop_does_not_wait_for_a_hanging_task(stop_timeout: float | None, deadline: float):
    node, began = tellwire.Node("Test", shutdown_deadline=deadline), asyncio.Event()

    @node.task("call", store=":memory:", stop_timeout=stop_timeout)
    async def call(_: Job) -> None:
        began.set()
        await asyncio.Event().wait()

    host_senders(node, call)
    async with testing.isolated(node):
        await node.entity("sender", "a").ask(Job(), timeout=30)
        await began.wait()
        # The default deadline would wait for 14 s.
        await asyncio.wait_for(node.__aexit__(), 10)


@pytest.mark.parametrize(
    "options", [{"concurrency": 0}, {"concurrency": 1.5}, {"rate": 100}, {"rate": (1, 0)}]
)
def test_invalid_limit_is_refused(options: dict):
    with pytest.raises((TypeError, ValueError), match=next(iter(options))):
        Limit("tenant", **options)
