"""Entities that are written in Python."""

import asyncio
import dataclasses
import signal
import time
from pathlib import Path
from typing import Any

import pydantic
import pytest
from conftest import TIMEOUT, Postgres, Programs
from programs.carts import Cart, Command, cart
from programs.shared import Text

import tellwire
from tellwire import testing


def items_when(entity: tellwire.Entity, count: int) -> list[str]:
    """Wait until a cart has at least `count` items, and return them."""
    deadline = time.monotonic() + TIMEOUT
    while len(items := entity.ask_blocking(Command("get"), list[str], timeout=30)) < count:
        assert time.monotonic() < deadline, items
        time.sleep(0.1)
    return items


def test_state_and_reminders_survive_a_kill(programs: Programs, tmp_path: Path) -> None:
    host = programs.python("carts.py", str(tmp_path / "carts.db"))
    with tellwire.Node("Shop", client=True, seeds=[host.line("tcp://")]) as node:
        ada = node.entity("cart", "ada")
        assert ada.ask_blocking(Command("add", "tea"), timeout=30) == ["tea"]
        with pytest.raises(tellwire.ActorFailed, match="out of stock") as raised:
            ada.ask_blocking(Command("fail", "rolled back"), timeout=30)
        assert raised.value.exception_type == "ValueError"
        ada.ask_blocking(Command("cancel", "cancelled"), timeout=30)
        ada.ask_blocking(Command("remind", "gift"), timeout=30)
        host.kill()
    host = programs.python("carts.py", str(tmp_path / "carts.db"))
    with tellwire.Node("Shop", client=True, seeds=[host.line("tcp://")]) as node:
        ada = node.entity("cart", "ada")
        assert items_when(ada, 2) == ["tea", "gift of ada"]
        assert list(ada.ask_stream_blocking(Command("stream"), str)) == ["tea", "gift of ada"]
        with pytest.raises(tellwire.ActorFailed, match="cannot change the state"):
            list(ada.ask_stream_blocking(Command("change in stream")))
        assert len(ada.ask_blocking(Command("forget"), timeout=30)) == 2
        assert ada.ask_blocking(Command("get"), list[str], timeout=30) == []
    host.process.send_signal(signal.SIGTERM)
    assert host.wait() == 0, host.seen


def test_carts_fail_over_between_hosts_on_postgres(postgres: Postgres, programs: Programs) -> None:
    hosts = [programs.python("carts.py", postgres.url)]
    seed = hosts[0].line("tcp://")
    hosts += [programs.python("carts.py", postgres.url, seed) for _ in range(2)]

    async def wait_for_hosts() -> None:
        async with tellwire.Node("Shop", seeds=[seed]) as observer:
            while [member.status for member in observer.cluster.members()] != ["up"] * 4:
                await asyncio.sleep(0.1)

    asyncio.run(asyncio.wait_for(wait_for_hosts(), TIMEOUT))
    with tellwire.Node("Shop", client=True, seeds=[seed]) as node:
        carts = [node.entity("cart", str(key)).repeat_lost_asks() for key in range(20)]
        for entity in carts:
            entity.ask_blocking(Command("add", "tea"), timeout=30)
            entity.ask_blocking(Command("remind", "gift"), timeout=30)
        hosts[0].kill()
        for entity in carts:
            assert items_when(entity, 2) == ["tea", f"gift of {entity.key}"]


def test_states_and_queued_tells_move_when_a_host_leaves() -> None:
    async def add(state: Cart, text: Text) -> int:
        await asyncio.sleep(0.001)
        state.items += text.body.split()
        return len(state.items) if state.items == sorted(state.items) else -1

    async def main() -> None:
        async with testing.cluster(2) as (a, b):
            b.entities("cart", store=False)(add)
            carts = [a.entity("cart", str(key)) for key in range(10)]
            for number in range(200):
                if number == 100:
                    a.entities("cart", store=False)(add)
                for entity in carts:
                    await entity.send(Text(f"{number:03}"))
            await b.shutdown()
            assert [await entity.ask(Text(""), timeout=30) for entity in carts] == [200] * 10

    asyncio.run(main())


def test_file_store_is_released_by_a_shutdown(tmp_path: Path) -> None:
    node = tellwire.Node("Shop")
    node.entities("cart", store=tmp_path / "carts.db")(cart)

    async def main() -> None:
        for count in (1, 2):
            async with node:
                added = await node.entity("cart", "ada").ask(Command("add", "tea"), timeout=30)
                assert added == ["tea"] * count

    asyncio.run(main())


def test_invalid_entity_declarations_are_rejected(tmp_path: Path) -> None:
    def no_defaults(state: Text, text: Text) -> None: ...
    def no_state(text: Text) -> None: ...

    @tellwire.model("cart.v1.Hidden")
    class Hidden(pydantic.BaseModel):
        prompt: str = pydantic.Field("", exclude=True)

    def hidden(state: Hidden, text: Text) -> None: ...

    node = tellwire.Node("Shop")
    with pytest.raises(tellwire.MessageError, match="exclude=True"):
        node.entities("cart")(hidden)
    with pytest.raises(tellwire.MessageError, match="Text needs a default for each field"):
        node.entities("cart")(no_defaults)
    with pytest.raises(tellwire.MessageError, match="state: Cart, message: Text"):
        node.entities("cart")(no_state)
    with pytest.raises(tellwire.Error, match="store=False"):
        node.entities("cart")(cart)
    with pytest.raises(tellwire.Error, match="a client cannot host entities"):
        tellwire.Node("Shop", client=True).entities("cart")
    node.entities("cart", store=tmp_path)(cart)
    with pytest.raises(tellwire.StartError):
        asyncio.run(node.start())

    async def remind_without_store() -> None:
        async with testing.cluster(1) as (host,):
            host.entities("cart", store=False)(cart)
            await host.entity("cart", "ada").ask(Command("remind", "gift"), timeout=30)

    with pytest.raises(tellwire.ActorFailed, match="reminders require a store"):
        asyncio.run(remind_without_store())


def test_older_state_class_preserves_newer_fields(tmp_path: Path) -> None:
    def run_version(is_new: bool, change: Any) -> Any:
        extra = [("note", str, "")] if is_new else []
        line = dataclasses.make_dataclass("Line", [("count", int), *extra])
        lines = ("lines", list[line], dataclasses.field(default_factory=list))
        order = tellwire.message("cart.v1.Order")(
            dataclasses.make_dataclass("Order", [lines, *extra])
        )
        seen = []

        def handle(state: order, text: Text) -> None:
            change(state, line)
            seen.append(dataclasses.astuple(state))

        async def main() -> None:
            node = tellwire.Node("Shop")
            node.entities("order", store=tmp_path / "orders.db")(handle)
            async with node:
                await node.entity("order", "ada").ask(Text(""), timeout=30)

        asyncio.run(main())
        return seen[0]

    def fill(state: Any, line: Any) -> None:
        state.lines, state.note = [line(1, "a"), line(2, "b"), line(3, "c")], "gift"

    def slide(state: Any, line: Any) -> None:
        state.lines = [*state.lines[1:], line(4)]

    run_version(True, fill)
    run_version(False, lambda *_: None)
    run_version(False, lambda state, _: setattr(state.lines[1], "count", 20))
    run_version(False, slide)
    assert run_version(True, lambda *_: None) == ([(20, "b"), (3, "c"), (4, "")], "gift")

    def shift_and_replace(state: Any, line: Any) -> None:
        state.lines = [state.lines[1], line(9), dataclasses.replace(state.lines[0])]
        state.lines[0].count = 30

    run_version(False, shift_and_replace)
    assert run_version(True, lambda *_: None) == ([(30, "c"), (9, ""), (20, "b")], "gift")
