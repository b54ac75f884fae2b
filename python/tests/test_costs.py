"""The work that everyday calls do, counted in callbacks of the event loop and in Python calls."""

import asyncio
import cProfile
import pstats
from collections.abc import Callable
from unittest import mock

import pydantic
from programs.shared import Text

import tellwire
from tellwire import _port
from tellwire._messages import kind_of
from tellwire._values import composite_formats, read_reply


class Line(pydantic.BaseModel):
    name: str
    count: int


@tellwire.model("costs.v1.Order")
class Order(pydantic.BaseModel):
    lines: list[Line]


async def ignore(_: Text) -> None:
    pass


def calls_of(function: Callable[[], object]) -> int:
    function()
    profile = cProfile.Profile()
    profile.runcall(function)
    return int(pstats.Stats(profile).total_calls)  # type: ignore[attr-defined]


async def test_send_with_capacity_waits_for_no_other_thread() -> None:
    async with tellwire.Node("Costs") as node:
        ref, loop = node.get_or_spawn("/user/sink", lambda: ignore), asyncio.get_running_loop()
        with mock.patch.object(loop, "create_future", wraps=loop.create_future) as create_future:
            for _ in range(100):
                await ref.send(Text(""))
        assert create_future.call_count == 0


async def test_send_yields_once_its_time_slice_has_passed() -> None:
    async with tellwire.Node("Costs") as node:
        ref, other = node.get_or_spawn("/user/sink", lambda: ignore), asyncio.Event()
        await ref.send(Text(""))
        await asyncio.sleep(2 * _port.TIME_SLICE)
        asyncio.get_running_loop().call_soon(other.set)
        await ref.send(Text(""))
        assert other.is_set()


async def test_send_does_not_overtake_an_earlier_ask() -> None:
    seen: list[str] = []

    async def record(text: Text) -> None:
        seen.append(text.body)

    async with tellwire.Node("Costs") as node:
        ref = node.get_or_spawn("/user/log", lambda: record)
        for _ in range(50):
            await asyncio.gather(ref.ask(Text("ask"), timeout=60), ref.send(Text("send")))
        await ref.ask(Text("end"), timeout=60)
    assert seen == ["ask", "send"] * 50 + ["end"]


async def test_ask_schedules_one_callback_on_each_side() -> None:
    async with tellwire.Node("Costs") as node:
        ref, loop = node.get_or_spawn("/user/sink", lambda: ignore), asyncio.get_running_loop()
        with mock.patch.object(loop, "call_soon", wraps=loop.call_soon) as call_soon:
            for _ in range(100):
                await ref.ask(Text(""), timeout=60)
        assert call_soon.call_count < 250


def test_list_of_numbers_is_encoded_without_a_call_per_item() -> None:
    numbers = [0.5] * 1000
    assert calls_of(lambda: composite_formats(numbers, list[float])[0].encode(numbers)) < 200


def test_type_of_a_list_is_searched_only_once() -> None:
    fmt = composite_formats([0.5], None)[0]
    answer = fmt.wire_name, fmt.encode([0.5])
    with mock.patch(
        "tellwire._native.composite_hash", wraps=tellwire._native.composite_hash
    ) as spy:
        assert read_reply(answer, None) == [0.5]
        spy.reset_mock()
        assert read_reply(answer, None) == [0.5]
    assert spy.call_count == 0


def test_nested_model_is_encoded_with_few_calls() -> None:
    order = Order(lines=[Line(name="tea", count=1) for _ in range(100)])
    assert calls_of(lambda: kind_of(order).formats[0].encode(order)) < 3000
