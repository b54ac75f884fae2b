"""A turn fails if it changes something that the store would not keep."""

# ruff: noqa: RUF012

import asyncio
import collections
import dataclasses
import functools
import logging
import threading
from contextlib import nullcontext
from datetime import datetime, time, timedelta, timezone
from typing import Any, ClassVar
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from test_collections import Host
from test_evolution import make_attrs, make_dataclass, make_struct
from test_round_trips import Kind, Step, assign

import tellwire

BERLIN = ZoneInfo("Europe/Berlin")
NINE = datetime(2027, 3, 22, 9, tzinfo=BERLIN)


@pytest.fixture
def kind(tmp_path) -> Kind:
    return Kind(tmp_path / "states.db")


def add_item(state) -> None:
    state.visits += 1
    state.items.append("tea")


@pytest.mark.parametrize("base", [object, msgspec.Struct])
@pytest.mark.parametrize(
    "change",
    [
        add_item,
        lambda state: state.nested["a"].add(1),
        lambda state: state.by_user["ada"].append(1),
        lambda state: setattr(type(state), "items", ["tea"]),
        lambda state: setattr(type(state), "added", 1),
    ],
)
async def test_change_to_a_class_attribute_fails_and_is_undone(kind, base, change):
    class Cart(base):
        visits: int = 0
        items = []
        nested = {"a": set()}
        by_user = collections.defaultdict(list)

    with pytest.raises(tellwire.ActorFailed, match="belongs to the class"):
        await kind.run(Cart, change)
    assert (Cart.items, Cart.nested, Cart.by_user) == ([], {"a": set()}, {})
    assert not hasattr(Cart, "added")


@pytest.mark.parametrize("base", [object, pydantic.BaseModel])
async def test_change_to_a_class_variable_fails_but_stays(kind, base):
    class Cart(base):
        visits: int = 0
        items: ClassVar[list[str]] = []

    with pytest.raises(tellwire.ActorFailed, match="belongs to the class"):
        await kind.run(Cart, add_item)
    assert Cart.items == ["tea"]


async def test_change_to_a_shared_default_fails(kind):
    @attrs.define
    class Cart:
        visits: int = 0
        items: list[str] = []  # noqa: RUF008

    with pytest.raises(tellwire.ActorFailed, match="default_factory"):
        await kind.run(Cart, add_item)
    assert Cart().items == []


async def test_failed_turn_leaves_no_change_in_an_inherited_attribute(kind):
    class Base:
        items = []

    class Cart(Base):
        visits: int = 0

    with pytest.raises(tellwire.ActorFailed, match="ZeroDivisionError"):
        await kind.run(Cart, lambda state: (add_item(state), 1 / 0))
    assert Base.items == []


async def test_change_to_the_class_fails_only_the_turn_that_has_made_it():
    @tellwire.message("unstored.v1.Cart")
    class Cart:
        visits: int = 0
        items = []

    node, is_waiting, may_end = tellwire.Node("Shop"), asyncio.Event(), asyncio.Event()

    async def add(state: Cart) -> None:
        add_item(state)

    @node.entities("cart", store=False)
    async def cart(state: Cart, _: Step, cx: tellwire.EntityContext) -> list[str]:
        if cx.key == "ada":
            await asyncio.gather(add(state))
        else:
            is_waiting.set()
            await may_end.wait()
        return list(state.items)

    async with node:
        bob = asyncio.ensure_future(node.entity(cart, "bob").ask(Step(), timeout=30))
        await is_waiting.wait()
        Cart.items.append("refreshed")
        with pytest.raises(tellwire.ActorFailed, match=r"Cart\.items"):
            await node.entity(cart, "ada").ask(Step(), timeout=30)
        may_end.set()
        assert await bob == Cart.items == ["refreshed"]


@dataclasses.dataclass
class Derived:
    visits: int = 0

    def __post_init__(self) -> None:
        self.items = []


@attrs.define(slots=False)
class DerivedAttrs:
    visits: int = 0

    def __attrs_post_init__(self) -> None:
        self.items = []


class DerivedStruct(msgspec.Struct, dict=True):
    visits: int = 0

    def __post_init__(self) -> None:
        self.items = []


class Private(pydantic.BaseModel):
    visits: int = 0
    _items: list[str] = []

    @property
    def items(self) -> list[str]:
        return self._items


@dataclasses.dataclass
class Initialized:
    visits: int = 0
    items: list[str] | None = None

    def __post_init__(self) -> None:
        self.items = []


@pytest.mark.parametrize("cls", [Derived, DerivedAttrs, DerivedStruct, Private, Initialized])
async def test_container_that_would_load_empty_fails_its_turn(kind, cls):
    make = pydantic.create_model if cls is Private else make_struct
    outer = make("State", carts=(list[cls], []))

    def add_filled(state):
        state.carts.append(cls())
        add_item(state.carts[-1])

    await kind.run(outer, lambda state: state.carts.append(cls()))
    for change in (lambda state: add_item(state.carts[0]), add_filled):
        with pytest.raises(tellwire.ActorFailed, match="items"):
            await kind.run(outer, change)


@pytest.mark.parametrize("name", ["status", "loads", "misspelled", "mode"])
async def test_assignment_that_the_next_load_would_lose_fails_its_turn(kind, name):
    class Order:
        mode: str = ""
        status = "new"

        def __post_init__(self) -> None:
            self.loads, self.mode = "some", "initial"

    with pytest.raises(tellwire.ActorFailed, match=rf"State\.{name}"):
        await kind.run(Order, assign(**{name: "paid"}))


@dataclasses.dataclass
class Priced:
    count: int = 1

    def __post_init__(self) -> None:
        self._status = "new"
        self._total = 5 * self.count


class PricedModel(pydantic.BaseModel):
    count: int = 1
    _total: int = 0

    def model_post_init(self, _) -> None:
        self._total = 5 * self.count


class Tracked(pydantic.BaseModel):
    _status: str = "new"


@pytest.mark.parametrize(
    ("cls", "change", "is_lost"),
    [
        (Priced, assign(count=0), False),
        (PricedModel, assign(count=0), False),
        (Priced, assign(_status="paid"), True),
        (Tracked, assign(_status="paid"), True),
    ],
)
async def test_attribute_of_a_new_record_is_lost_unless_it_is_derived(kind, cls, change, is_lost):
    make = make_struct if cls is Priced else pydantic.create_model

    def add(state):
        state.lines.append(cls())
        change(state.lines[0])

    with pytest.raises(tellwire.ActorFailed, match="_status") if is_lost else nullcontext():
        await kind.run(make("State", lines=(list[cls], [])), add)


async def test_constants_caches_and_derived_attributes_are_accepted(kind, caplog):
    @dataclasses.dataclass
    class Line:
        prices: list[int]

        def __post_init__(self) -> None:
            self.total, self.lock = sum(self.prices), threading.Lock()

    class Cart:
        lines: list[Line] = dataclasses.field(default_factory=list)
        mode: str = "air"
        floor: int = 0
        RATES: ClassVar = {"air": [1, float("nan")]}
        FEES: ClassVar = collections.defaultdict(int)
        logger = logging.getLogger("cart")

        def __post_init__(self) -> None:
            self.mode, self.floor = (
                self.mode if self.mode in self.RATES else "air",
                max(self.floor, 0),
            )
            self.count, self.first = len(self.lines), self.lines[:1]

        @functools.cached_property
        def size(self) -> int:
            return len(self.lines)

    def change(state):
        state.logger.debug("%s", state.size + state.FEES["air"] + state.RATES["air"][0])
        state.lines.append(Line([]))
        state.count, state.mode, state.floor = state.count + 1, "sea", -5
        for line in state.lines:
            line.prices.append(1)

    assert [line.total for line in (await kind.run(Cart, change, turns=3)).lines] == [3, 2, 1]
    assert not [record for record in caplog.records if record.name == "tellwire"]


@pytest.mark.parametrize("make", [make_dataclass, make_attrs, make_struct, pydantic.create_model])
async def test_time_in_a_zone_with_a_varying_offset_is_refused(kind, make):
    slot = make("Slot", at=(datetime | None, None))
    cls = make("State", slots=(dict[str, slot], {}), any=(Any, None), daily=(time | None, None))
    with pytest.raises(tellwire.ActorFailed, match=r"Slot\.at is in the zone Europe/Berlin"):
        await kind.run(cls, assign(slots={"a": slot(at=NINE)}))
    for change in (assign(any=[NINE]), assign(daily=NINE.timetz())):
        with pytest.raises(tellwire.ActorFailed, match="MessageError"):
            await kind.run(cls, change)
    for zone in (None, timezone(timedelta(hours=1)), ZoneInfo("UTC"), ZoneInfo("Asia/Tokyo")):
        slots = {"a": slot(at=NINE.replace(tzinfo=zone))}
        assert (await kind.run(cls, assign(slots=slots))).slots == slots


async def test_hook_may_restore_the_zone(kind):
    class Meeting(msgspec.Struct):
        at: datetime = NINE

        def __post_init__(self) -> None:
            self.at = self.at.astimezone(BERLIN)

    def postpone(state):
        state.at += timedelta(weeks=1)

    assert (await kind.run(Meeting, postpone, turns=2)).at.hour == 9


def test_default_in_such_a_zone_is_refused_at_the_declaration(kind):
    with pytest.raises(tellwire.MessageError, match="Europe/Berlin"):
        kind.node(make_struct("State", at=(datetime, NINE)))


async def test_update_follows_the_rules_of_a_turn(kind):
    cls = make_dataclass("State", at=(datetime | None, None))
    await kind.run(cls, assign(at=NINE.astimezone(timezone.utc)))
    async with kind.node(cls) as node:
        for change in (assign(at=NINE), assign(misspelled=1)):
            with pytest.raises(tellwire.MessageError):
                await node.entity("kind", "a").update(change, cls)


async def test_rows_follow_the_rules_of_states():
    @tellwire.message("unstored.v1.Visit")
    class Visit(Derived):
        at: datetime | None = None
        tags: ClassVar = []

    visits = tellwire.Collection("visits", int, Visit)

    async def change(_, cx) -> None:
        cx.rows(visits).put(0, Visit())
        add_item(visit := await cx.rows(visits).get(0))
        for value, cause in [(visit, "not a field"), (Visit(at=NINE), "zone")]:
            with pytest.raises(tellwire.MessageError, match=cause):
                cx.rows(visits).put(0, value)
        visit.tags.append("shared")

    host = Host(collections=[visits])
    async with host.node:
        with pytest.raises(tellwire.ActorFailed, match=r"Visit\.tags"):
            await host.run(change)


async def test_reply_that_cannot_be_decoded_is_not_stored():
    @tellwire.message("unstored.v1.Receipt")
    class Receipt:
        count: int = 0

    node = tellwire.Node("Shop")

    @node.entities("order", store=":memory:", readable=True)
    def order(state: Receipt, _: Step) -> Receipt:
        state.count += 1
        return Receipt("one")

    async with node:
        with pytest.raises(tellwire.ActorFailed, match="does not match its class"):
            await node.entity(order, "a").ask_once("id", Step(), timeout=30)
        assert await node.entity(order, "a").read(timeout=30) is None
