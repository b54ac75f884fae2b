"""Posts, requests, tasks, refusals and idempotent asks of Python entities."""

import asyncio
import logging
import threading
import time
from dataclasses import field
from datetime import timedelta

import pytest

import tellwire
from tellwire import EntityContext, Err, GaveUp, Refuse, Result, TaskContext, testing


@tellwire.message("effects.v1.Log")
class Log:
    lines: list[str] = field(default_factory=list)
    task: str = ""


@tellwire.message("effects.v1.Do")
class Do:
    action: str


async def handle(state: Log, do: Do, cx: EntityContext) -> Result[int, str]:
    other = cx.node.entity("log", "other")
    state.lines.append(repr(cx.outcome()) if do.action == "outcome" else do.action)
    match do.action.split(" ", 1):
        case ["post", action]:
            cx.post(other, Do(action))
        case ["request", action]:
            cx.request(other, Do(action), then=Do("outcome"))
        case ["start", count]:
            for _ in range(int(count)):
                state.task = cx.start_task("work", do, then=Do("outcome"))
        case ["cancel"]:
            cx.cancel_task(state.task)
        case ["schedule"]:
            cx.set_reminder("daily", Do("day"), every=timedelta(days=1))
            cx.post(other, Do("late"), at=cx.now + timedelta(hours=30))
        case ["invalid"]:
            cx.post(other, Do(None))
        case ["refuse" | "fail"]:
            cx.post(other, Do("discarded"))
            raise Refuse(Err("refused")) if do.action == "refuse" else ValueError("failed")
    return tellwire.Ok(len(state.lines))


def host(task=None, store="unused.db", **options) -> tellwire.Node:
    node = tellwire.Node("Effects")
    node.entities("log", store=store, readable=True, max_attempts=3)(handle)
    if task:
        node.task("work", store=store, **options)(task)
    return node


async def do(node: tellwire.Node, action: str) -> None:
    await node.entity("log", "main").ask(Do(action), timeout=30)


async def lines(node: tellwire.Node, key: str = "main") -> list[str]:
    return (await node.entity("log", key).read(Log, timeout=30) or Log()).lines


async def test_ask_once_stores_replies_and_refusals_but_not_failures():
    async with testing.isolated(host()) as node:
        log = node.entity("log", "main")
        replies = await asyncio.gather(
            *(log.ask_once("a", Do("add"), timeout=30) for _ in range(50))
        )
        assert set(replies) == {tellwire.Ok(1)}
        for action in ("refuse", "add"):
            assert await log.ask_once("b", Do(action), timeout=30) == Err("refused")
        with pytest.raises(tellwire.ActorFailed, match="ValueError: failed"):
            await log.ask_once("c", Do("fail"), timeout=30)
        assert await log.ask_once("c", Do("add"), timeout=30) == tellwire.Ok(2)
        with pytest.raises(tellwire.AskError) as raised:
            await log.ask_once("", Do("add"))
        assert raised.value.reason == "invalid_id"
        assert await node.entity("log", "other").pending() == await lines(node, "other") == []


async def test_requests_end_with_a_reply_a_refusal_or_gave_up():
    clock = testing.Clock()
    async with testing.isolated(host(), clock=clock) as node:
        for action in ("add", "refuse", "fail"):
            await do(node, f"request {action}")
            await clock.advance(minutes=1)
        gave_up = GaveUp(3, "ValueError: failed", is_cancelled=False)
        assert (await lines(node))[1::2] == [
            repr(tellwire.Ok(1)),
            repr(Err("refused")),
            repr(gave_up),
        ]
        assert await lines(node, "other") == ["add"]


async def test_failing_post_is_parked_and_invalid_post_fails_its_sender():
    clock = testing.Clock()
    async with testing.isolated(host(), clock=clock) as node:
        for action in ("fail", "refuse", "add"):
            await do(node, f"post {action}")
        with pytest.raises(tellwire.ActorFailed, match="does not match its class"):
            await do(node, "invalid")
        await clock.advance(minutes=1)
        other = node.entity("log", "other")
        assert [(post.origin, post.due, post.attempts) for post in await other.pending()] == [
            ("post", None, 3)
        ]
        assert await lines(node, "other") == ["add"]
        await other.purge()
        assert await other.pending() == await lines(node, "other") == []


async def test_clock_delivers_what_falls_due():
    clock = testing.Clock()
    async with testing.isolated(host(), clock=clock) as node:
        await do(node, "schedule")
        (reminder,) = await node.entity("log", "main").pending()
        assert reminder.name == "daily"
        assert timedelta(hours=23) < reminder.due - clock.now < timedelta(hours=25)
        await clock.advance(hours=24)
        assert (await lines(node), await lines(node, "other")) == (["schedule", "day"], [])
        await clock.advance(days=2)
        assert (await lines(node))[1:] + await lines(node, "other") == ["day"] * 3 + ["late"]


async def test_clock_skips_past_a_hanging_task():
    clock = testing.Clock()

    async def work(_: Do) -> None:
        await asyncio.Event().wait()

    async with testing.isolated(host(work, timeout=3600), clock=clock) as node:
        await do(node, "start 1")
        await do(node, "schedule")
        await clock.advance(hours=25)
        assert await lines(node) == ["start 1", "schedule", "day"]


async def test_clock_reports_a_task_that_no_node_hosts():
    clock = testing.Clock()
    async with testing.isolated(host(), clock=clock) as node:
        await do(node, "start 1")
        with pytest.raises(tellwire.Error, match="`work`"):
            await clock.advance(hours=1)


async def test_each_task_keeps_its_own_token_across_attempts():
    attempts, clock = {}, testing.Clock()

    async def work(_: Do, cx: TaskContext) -> Do:
        attempts.setdefault(cx.token, []).append(cx.attempt)
        if cx.attempt == 1:
            await asyncio.Event().wait()
        if cx.attempt == 2:
            raise ConnectionError
        return Do("output")

    async with testing.isolated(host(work, timeout=2), clock=clock) as node:
        await do(node, "post start 2")
        await clock.advance(minutes=1)
        assert list(attempts.values()) == [[1, 2, 3]] * 2
        assert (await lines(node, "other"))[1:] == [repr(Do("output"))] * 2


@pytest.mark.parametrize("is_async", [True, False])
async def test_cancellation_stops_the_attempt_quietly(is_async, caplog):
    started, stopped, clock = threading.Event(), threading.Event(), testing.Clock()

    async def call() -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0)
            stopped.set()

    async def work(_: Do) -> None:
        await asyncio.wait([asyncio.create_task(call())])

    def work_blocking(_: Do, cx: TaskContext) -> None:
        try:
            started.set()
            while True:
                cx.checkpoint()
                time.sleep(0.01)
        finally:
            stopped.set()

    async with testing.isolated(host(work if is_async else work_blocking), clock=clock) as node:
        await do(node, "start 1")
        assert await asyncio.to_thread(started.wait, 30)
        await do(node, "cancel")
        assert await asyncio.to_thread(stopped.wait, 30)
        await clock.advance(minutes=1)
        assert (await lines(node))[2:] == [repr(GaveUp(0, "the task was cancelled", True))]
    problems = [
        record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING
    ]
    assert not [text for text in problems if "handler" in text or "dead letter" in text]


async def test_shutdown_uses_no_attempt_of_a_running_task(tmp_path):
    tokens = asyncio.Queue()
    may_finish = asyncio.Event()

    async def work(_: Do, cx: TaskContext) -> int:
        tokens.put_nowait(cx.token)
        await may_finish.wait()
        return cx.attempt

    node = host(work, tmp_path / "log.db", max_attempts=1)
    await node.start()
    await do(node, "start 1")
    token = await tokens.get()
    await node.shutdown(4)
    may_finish.set()
    async with node:
        async for state in node.entity("log", "main").observe(Log):
            if len(state.lines) > 1:
                break
        assert (state.lines[1:], state.task) == (["1"], f"work/{token:032x}")
        assert await tokens.get() == token


@pytest.mark.parametrize("end", ["cancel", "failure"])
async def test_calls_of_an_attempt_are_cancelled_once_and_may_clean_up(end):
    started, cleaned = asyncio.Event(), asyncio.Queue()

    async def call(steps: int) -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            for _ in range(steps):
                await asyncio.sleep(0.01)
            cleaned.put_nowait(steps)

    async def fail() -> None:
        await started.wait()
        assert end != "failure"

    async def work(_: Do) -> None:
        await asyncio.wait_for(asyncio.gather(call(1), asyncio.wait_for(call(8), 600), fail()), 600)

    async with testing.isolated(host(work, max_attempts=1)) as node:
        await do(node, "start 1")
        await started.wait()
        await do(node, end)
        assert [await asyncio.wait_for(cleaned.get(), 30) for _ in range(2)] == [1, 8]


async def test_turn_that_ends_late_in_a_shutdown_commits_its_effects(tmp_path, monkeypatch):
    monkeypatch.setattr("tellwire._node._ACTOR_DEADLINE_FRACTION", 0.0)
    started = asyncio.Event()

    async def slow(state: Log, do: Do, cx: EntityContext) -> int:
        started.set()
        await asyncio.sleep(1)
        cx.set_reminder("later", do, after=3600)
        return 1

    node = tellwire.Node("Effects")
    node.entities("log", store=tmp_path / "log.db")(slow)
    async with node:
        asking = asyncio.create_task(node.entity("log", "main").ask_once("a", Do(""), timeout=60))
        await started.wait()
    assert await asking == 1


async def test_task_that_starts_during_a_cleanup_is_cancelled_too():
    started, late_tasks = asyncio.Event(), asyncio.Queue()

    async def call() -> None:
        try:
            started.set()
            await asyncio.Event().wait()
        finally:
            late_tasks.put_nowait(asyncio.create_task(asyncio.Event().wait()))

    async def work(_: Do) -> None:
        await asyncio.wait([asyncio.create_task(call())])

    async with testing.isolated(host(work)) as node:
        await do(node, "start 1")
        await started.wait()
        await do(node, "cancel")
        late = await late_tasks.get()
        await asyncio.wait([late], timeout=30)
        assert late.cancelled()


async def test_unknown_outcome_is_resolved_by_a_repeat():
    may_finish = asyncio.Event()

    async def slow(state: Log, do: Do) -> int:
        if do.action:
            await may_finish.wait()
            state.lines.append(do.action)
        return len(state.lines)

    async with testing.cluster(1) as (node,):
        node.entities("log", store=":memory:")(slow)
        await do(node, "")
        log = node.entity("log", "main")
        with pytest.raises(tellwire.OutcomeUnknown):
            await log.ask_once("a", Do("add"), timeout=2)
        may_finish.set()
        assert await log.ask_once("a", Do("add"), timeout=30) == 1


async def test_ask_once_refuses_an_id_with_another_fingerprint():
    async with testing.isolated(host()) as node:
        log = node.entity("log", "main")
        for fingerprint in ("body", b"body", None):
            reply = await log.ask_once("a", Do("add"), fingerprint=fingerprint, timeout=30)
            assert reply == tellwire.Ok(1)
        with pytest.raises(tellwire.FingerprintMismatch) as raised:
            await asyncio.to_thread(
                log.ask_once_blocking, "a", Do("add"), fingerprint=b"", timeout=30
            )
        assert (raised.value.reason, raised.value.may_have_run) == ("fingerprint_mismatch", False)
        assert await lines(node) == ["add"]


async def test_outcome_of_a_task_does_not_recreate_an_erased_entity():
    has_started, may_finish, clock = asyncio.Event(), asyncio.Event(), testing.Clock()

    async def work(_: Do) -> str:
        has_started.set()
        await may_finish.wait()
        return "personal data"

    async with testing.isolated(host(work), clock=clock) as node:
        await do(node, "start 1")
        await has_started.wait()
        await node.entity("log", "main").erase()
        may_finish.set()
        await clock.advance(minutes=1)
        assert await node.entity("log", "main").read(Log, timeout=30) is None


@pytest.mark.parametrize("schedule", [{"cron": "0 0 * * *"}, {"every": timedelta(days=1)}])
async def test_reminder_lists_the_times_that_were_missed(schedule, tmp_path):
    def bill(state: Log, do: Do, cx: EntityContext) -> None:
        if do.action == "bill":
            state.lines += [repr(time.timestamp()) for time in cx.occurrences(**schedule)]
            state.task = str(cx.reminder.missed)
            return
        with pytest.raises(tellwire.Error, match="only a reminder"):
            cx.occurrences(**schedule)
        cx.set_reminder("daily", Do("bill"), **schedule)

    clock = testing.Clock()
    async with testing.cluster(1, clock=clock) as (node,):
        node.entities("log", store=tmp_path / "log.db")(bill)
        await do(node, "subscribe")
        (reminder,) = await node.entity("log", "main").pending()
    await clock.advance(days=3)
    async with testing.cluster(1, clock=clock) as (node,):
        node.entities("log", store=tmp_path / "log.db", readable=True)(bill)
        async for state in node.entity("log", "main").observe(Log):
            if state and state.lines:
                break
    days = [reminder.due + timedelta(days=count) for count in range(3)]
    assert state == Log([repr(day.timestamp()) for day in days], "2")
