"""The attempts of costly tasks, and the context in which turns and tasks run."""

import asyncio
import contextvars
import enum
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timezone
from typing import Literal
from zoneinfo import ZoneInfo

import pydantic
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import tellwire
from tellwire import _stalls, testing
from tellwire._states import StateClass, encode


@tellwire.message("attempts.v1.Job")
class Job:
    name: str = ""


@tellwire.message("attempts.v1.Done")
class Done:
    pass


@tellwire.model("attempts.v1.Note")
class Note(pydantic.BaseModel):
    text: str = pydantic.Field("", max_length=5)
    changed: datetime | None = None


class Color(str, enum.Enum):
    RED = "red"


def start_jobs(node: tellwire.Node, task) -> asyncio.Queue:
    """Host entities that start the task for each job, and return the queue of the outcomes."""
    outcomes = asyncio.Queue()

    @node.entities("jobs", store=":memory:")
    async def jobs(_: Job, message: Job | Done, cx: tellwire.EntityContext) -> None:
        if isinstance(message, Job):
            cx.start_task(task, message, then=Done())
        else:
            outcomes.put_nowait((cx.key, cx.outcome(None if isinstance(task, str) else task)))

    return outcomes


async def run(node: tellwire.Node, outcomes: asyncio.Queue, name: str = "job") -> object:
    await node.entity("jobs", name).ask(Job(name), timeout=60)
    return (await asyncio.wait_for(outcomes.get(), 60))[1]


async def test_task_uses_no_attempt_while_it_waits_for_a_thread() -> None:
    release = threading.Event()
    async with testing.cluster(1) as (node,):

        @node.task("convert", store=":memory:", concurrency=1, timeout=1, max_attempts=1)
        def convert(job: Job) -> str:
            release.wait(60)
            return job.name

        outcomes = start_jobs(node, convert)
        assert "timed out" in (await run(node, outcomes, "slow")).error
        asyncio.get_running_loop().call_later(3, release.set)
        assert await run(node, outcomes, "healthy") == "healthy"


@pytest.mark.parametrize(
    "output",
    [
        *(dict[str, str], list[tuple], bytes | set, enum.Flag, datetime),
        *(dict | None, list[bytes | int], tellwire.Result[dict, str]),
    ],
)
def test_task_with_an_unstorable_output_type_is_refused(output) -> None:
    async def extract(_: Job) -> output: ...

    with pytest.raises(tellwire.MessageError, match="cannot return"):
        tellwire.Node("Attempts").task("extract", store=":memory:")(extract)


@pytest.mark.parametrize(
    ("output", "value"),
    [
        (Color, Color.RED),
        (Literal["a", "b"], "b"),
        (list[Color], [Color.RED]),
        (tellwire.Result[int, Job | Done], tellwire.Err(Done())),
        (int, True),
        (object, {}),
    ],
)
async def test_task_that_has_succeeded_runs_once(output, value) -> None:
    runs = []
    async with testing.cluster(1) as (node,):

        @node.task("extract", store=":memory:")
        async def extract(job: Job) -> output:
            runs.append(job)
            return value

        outcome = await run(node, start_jobs(node, extract))
    assert "invalid reply type dict" in outcome.error if output is object else outcome == value
    assert len(runs) == 1


async def test_task_with_an_invalid_message_as_output_gives_up() -> None:
    async with testing.cluster(1) as (node,):

        @node.task("extract", store=":memory:")
        async def extract(_: Job) -> Job:
            return Job(None)

        outcome = await run(node, start_jobs(node, extract))
    assert outcome.attempts == 1
    assert "does not match its class" in outcome.error


class Undeclared:
    pass


@pytest.mark.parametrize("output", [Undeclared, list[Undeclared] | None])
async def test_task_with_an_undeclared_output_class_is_refused_at_the_start(output) -> None:
    async def extract(_: Job) -> output: ...

    stopped = tellwire.Node("Attempts")
    stopped.task("extract", store=":memory:")(extract)
    with pytest.raises(tellwire.MessageError, match="cannot return"):
        async with testing.isolated(stopped):
            pass
    async with testing.cluster(1) as (node,):
        with pytest.raises(tellwire.MessageError, match="cannot return"):
            node.task("extract", store=":memory:")(extract)


@pytest.mark.parametrize(
    "output",
    [pydantic.BaseModel, Sequence[int], Color | float | Job | None, Job | ValueError, object],
)
async def test_task_may_declare_any_type_that_an_output_can_have(output) -> None:
    async def extract(_: Job) -> output: ...

    async with testing.cluster(1) as (node,):
        node.task("extract", store=":memory:")(extract)


def yielding(job: Job):
    yield job.name


async def yielding_async(job: Job):
    yield job.name


async def returning_generator(job: Job):
    return yielding(job)


@pytest.mark.parametrize("handler", [yielding, yielding_async])
def test_generator_task_is_refused(handler) -> None:
    with pytest.raises(tellwire.MessageError, match="generator"):
        tellwire.Node("Attempts").task("extract", store=":memory:")(handler)


async def test_task_that_returns_a_generator_gives_up_at_its_first_attempt() -> None:
    async with testing.cluster(1) as (node,):
        task = node.task("extract", store=":memory:", max_attempts=2)(returning_generator)
        outcome = await run(node, start_jobs(node, task))
    assert outcome.attempts == 1
    assert "generator" in outcome.error


@pytest.mark.parametrize("declared", [str, bool | str, bool | None])
def test_task_that_contradicts_its_handle_is_refused(declared) -> None:
    async def charge(_: Job) -> declared: ...

    host = tellwire.Node("Attempts").task(tellwire.TaskType[Job, bool]("charge"), store=":memory:")
    with pytest.raises(tellwire.MessageError, match="handle promises"):
        host(charge)


@pytest.mark.parametrize(
    ("promised", "declared", "value", "expected"),
    [
        (bool | None, object, "declined", tellwire.UnexpectedReply),
        (bool, object, None, tellwire.UnexpectedReply),
        (Job, object, Done(), tellwire.UnexpectedReply),
        (list[int], object, ["a"], tellwire.UnexpectedReply),
        (Literal["paid"], str, "declined", tellwire.UnexpectedReply),
        (bool | str, str, "declined", "declined"),
        (float, bool, True, True),
        (Sequence[int], list[int], [1], [1]),
        (pydantic.BaseModel, Note, Note(), Note()),
    ],
)
async def test_output_that_contradicts_its_handle_raises(
    promised, declared, value, expected
) -> None:
    handle, outcomes = tellwire.TaskType[Job, promised]("charge"), asyncio.Queue()
    async with testing.cluster(1) as (node,):

        @node.task(handle, store=":memory:")
        async def charge(_: Job) -> declared:
            return value

        @node.entities("jobs", store=":memory:")
        async def jobs(_: Job, message: Job | Done, cx: tellwire.EntityContext) -> None:
            if isinstance(message, Job):
                cx.start_task(handle, message, then=Done())
                return
            try:
                outcomes.put_nowait((cx.key, cx.outcome(handle)))
            except tellwire.UnexpectedReply as error:
                outcomes.put_nowait((cx.key, type(error)))

        assert [await run(node, outcomes) for _ in range(2)] == [expected, expected]


async def test_turns_share_no_context_variables_and_failures_name_their_work(caplog) -> None:
    tenant = contextvars.ContextVar("tenant", default="none")

    def blocking(_: Job, job: Job) -> bool:
        if job.name == "fail":
            raise ValueError("a bug")
        return tenant.set(job.name).old_value is contextvars.Token.MISSING

    async def awaiting(state: Job, job: Job) -> bool:
        is_fresh = blocking(state, job)
        await asyncio.sleep(0)
        return is_fresh and tenant.get() == job.name

    async with testing.cluster(1) as (node,):
        for handler in (blocking, awaiting):
            kind = node.entities(handler.__name__, store=False, concurrency=2)(handler)
            asks = [node.entity(kind, str(key)).ask(Job(str(key)), timeout=60) for key in range(20)]
            assert all(await asyncio.gather(*asks))
            with pytest.raises(tellwire.ActorFailed):
                await node.entity(kind, "ada").ask(Job("fail"), timeout=60)
    records = [record for record in caplog.records if hasattr(record, "tellwire_key")]
    assert [(each.tellwire_kind, each.tellwire_key) for each in records] == [
        ("blocking", "ada"),
        ("awaiting", "ada"),
    ]


async def test_stream_keeps_the_context_of_its_turn_and_threads_start_without_one() -> None:
    tenant = contextvars.ContextVar("tenant", default="none")
    tenant.set("starter")

    def blocking(_: Job, job: Job) -> object:
        inherited = tenant.get()
        tenant.set(job.name)
        return (f"{inherited} {tenant.get()}" for _ in range(1))

    async def awaiting(state: Job, job: Job) -> object:
        return blocking(state, job)

    async with testing.cluster(1) as (node,):
        for handler, expected in ((blocking, "none ada"), (awaiting, "starter ada")):
            entity = node.entity(node.entities(handler.__name__, store=False)(handler), "key")
            assert [item async for item in entity.ask_stream(Job("ada"), timeout=60)] == [expected]


@pytest.fixture
def exporter() -> InMemorySpanExporter:
    # A process can set its provider only once.
    if not isinstance(trace.get_tracer_provider(), TracerProvider):
        trace.set_tracer_provider(TracerProvider())
    exporter = InMemorySpanExporter()
    trace.get_tracer_provider().add_span_processor(SimpleSpanProcessor(exporter))
    return exporter


def spans_with_parents(exporter: InMemorySpanExporter) -> list[tuple[str, str | None]]:
    spans = sorted(exporter.get_finished_spans(), key=lambda span: span.start_time)
    names = {span.context.span_id: span.name for span in spans}
    return [(span.name, span.parent and names[span.parent.span_id]) for span in spans]


async def test_one_trace_has_the_request_the_turn_the_task_and_the_continuation(exporter) -> None:
    async with testing.cluster(1) as (node,), testing.client(node) as client:

        @node.actor("/user/model")
        async def model(_: Job) -> None: ...

        @node.task("extract", store=":memory:")
        def extract(job: Job) -> None:
            node.resolve("/user/model").ask_blocking(job, timeout=60)

        outcomes = start_jobs(node, extract)
        await run(client, outcomes, "untraced")
        with trace.get_tracer("test").start_as_current_span("request"):
            await client.entity("jobs", "traced").ask_once("id", Job(), timeout=60)
        await asyncio.wait_for(outcomes.get(), 60)
    assert spans_with_parents(exporter) == [
        ("request", None),
        ("turn jobs", "request"),
        ("task extract", "turn jobs"),
        ("receive /user/model", "task extract"),
        ("turn jobs", "turn jobs"),
    ]


@pytest.mark.parametrize("is_async", [False, True], ids=["def", "async def"])
@pytest.mark.parametrize("is_entity", [False, True], ids=["actor", "entity"])
async def test_stream_continues_the_trace(exporter, is_async, is_entity) -> None:
    tracer = trace.get_tracer("test")

    def words(_: Job):
        yield "first"
        tracer.start_span("second item").end()
        yield "second"

    async def words_async(job: Job):
        for word in words(job):
            yield word

    def turn(_: Note, job: Job):
        return words(job)

    async def turn_async(_: Note, job: Job):
        return words_async(job)

    async with testing.cluster(1) as (node,):
        if is_entity:
            handler = "turn words"
            target = node.entity(
                node.entities("words", store=False)(turn_async if is_async else turn), "key"
            )
        else:
            handler = "receive /user/words"
            node.actor("/user/words")(words_async if is_async else words)
            target = node.resolve("/user/words")
        with tracer.start_as_current_span("request"):
            items = [item async for item in target.ask_stream(Job(), timeout=60)]
    assert items == ["first", "second"]
    assert spans_with_parents(exporter) == [
        ("request", None),
        (handler, "request"),
        ("stream", handler),
        ("second item", "stream"),
    ]


def test_time_in_a_repeated_hour_is_stored() -> None:
    instant = datetime(2027, 10, 31, 0, 30, tzinfo=timezone.utc)
    stored = encode(Note(changed=instant.astimezone(ZoneInfo("Europe/Berlin"))))
    assert StateClass(Note, (), {}, {}).decode(stored).changed == instant


def test_decoding_error_quotes_no_value() -> None:
    with pytest.raises(tellwire.MessageError, match="text") as raised:
        StateClass(Note, (), {}, {}).decode(("json:attempts.v1.Note", b'{"text":"confidential"}'))
    assert "confidential" not in str(raised.value)
    assert raised.value.__suppress_context__


def test_thread_that_waits_for_a_lease_is_not_blocked() -> None:
    threads = _stalls.WatchedThreads("the handler", 1, 0.0)

    def wait_for_lease() -> list[str | None]:
        with _stalls.suspended():
            time.sleep(1)
            during = threads.check(0.5)
        after = threads.check(0.5)
        time.sleep(0.6)
        return [during, after, threads.check(0.5)]

    assert [bool(problem) for problem in threads.call(wait_for_lease)] == [False, False, True]


async def test_full_pool_of_to_thread_is_reported(caplog) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    release = threading.Event()
    async with testing.cluster(1, stall_timeout=1) as (node,):

        @node.task("extract", store=":memory:", timeout=0.5, max_attempts=1)
        async def extract(_: Job) -> None:
            await asyncio.to_thread(release.wait, 60)

        await run(node, start_jobs(node, extract))
        deadline = time.monotonic() + 30
        while "asyncio.to_thread" not in caplog.text and time.monotonic() < deadline:
            await asyncio.sleep(0.1)
        release.set()
    assert "all threads for `asyncio.to_thread`" in caplog.text
