"""What a turn stores decodes to the state that its handler has left."""

import dataclasses
import decimal
import itertools
from typing import Any

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

import tellwire

_numbers = itertools.count()


@tellwire.message("trips.v1.Step")
class Step:
    pass


class Kind:
    """A kind whose state class and handler may change with each turn, as in a deploy."""

    def __init__(self, store) -> None:
        self._store, self._manifest = store, f"trips.v1.State{next(_numbers)}"

    def node(self, cls, change=lambda _: None, **declaration) -> tellwire.Node:
        cls.__name__ = "State"
        state_class = tellwire.model(self._manifest, **declaration)(cls)

        def handle(state: state_class, _: Step) -> None:
            change(state)

        node = tellwire.Node("Trips")
        node.entities("kind", store=self._store, readable=True)(handle)
        return node

    async def run(self, cls, change=lambda _: None, turns: int = 1, **declaration) -> Any:
        """Run turns, and return the stored state."""
        async with self.node(cls, change, **declaration) as node:
            for _ in range(turns):
                await node.entity("kind", "a").ask(Step(), timeout=30)
            return await node.entity("kind", "a").read(cls, timeout=30)


@pytest.fixture
def kind(tmp_path) -> Kind:
    return Kind(tmp_path / "trips.db")


def vote(key):
    return lambda state: state.votes.update({key: state.votes.get(key, 0) + 1})


def assign(**values):
    return lambda state: [setattr(state, *item) for item in values.items()]


def votes_model(key_type, **fields):
    return pydantic.create_model("State", votes=(dict[key_type, int], {}), **fields)


@pytest.mark.filterwarnings("ignore:Pydantic serializer")
@pytest.mark.parametrize(("key_type", "key"), [(float, 5), (decimal.Decimal, 5), (bool, 1)])
async def test_key_with_two_spellings_keeps_its_changes(kind, key_type, key):
    cls = votes_model(key_type)
    assert (await kind.run(cls, vote(key), turns=3)).votes == {key: 3}
    assert (await kind.run(cls, lambda state: state.votes.clear())).votes == {}


@pytest.mark.parametrize("key", [5, 0.5, True])
async def test_first_bytes_field_does_not_freeze_keys(kind, key):
    await kind.run(votes_model(type(key)), vote(key))
    with_bytes = votes_model(type(key), photo=(bytes, b""))
    assert (await kind.run(with_bytes, vote(key), turns=2)).votes == {key: 3}


async def test_key_that_a_validator_removes_is_not_kept(kind):
    class Filtered(pydantic.BaseModel):
        votes: dict[str, int] = {}

        @pydantic.field_validator("votes")
        @classmethod
        def without_spam(cls, votes):
            return {key: count for key, count in votes.items() if key != "spam"}

    await kind.run(votes_model(str), vote("spam"))
    await kind.run(Filtered, vote("tea"))
    assert (await kind.run(votes_model(str))).votes == {"tea": 1}


class Old(pydantic.BaseModel):
    score: int = 0
    note: str = ""


class Renaming(pydantic.BaseModel):
    points: int = 0

    @pydantic.model_validator(mode="before")
    @classmethod
    def rename(cls, fields):
        return {**fields, "points": fields["score"]} if "score" in fields else fields


class Adding(pydantic.BaseModel):
    points: int = 0

    @pydantic.model_validator(mode="before")
    @classmethod
    def add(cls, fields):
        return {**fields, "points": fields.get("points", 0) + fields.get("score", 0)}


class Aliased(pydantic.BaseModel):
    points: int = pydantic.Field(0, validation_alias=pydantic.AliasChoices("score", "points"))


class Both(Old):
    points: int = 0


@pytest.mark.parametrize("cls", [Renaming, Adding, Aliased])
async def test_field_that_the_decoder_reads_under_another_name_is_not_kept(kind, cls):
    await kind.run(Old, assign(score=10, note="kept"))
    state = await kind.run(cls, lambda state: setattr(state, "points", state.points + 1), turns=3)
    assert state.points == 13
    assert (await kind.run(Both)).model_dump() == {"score": 0, "note": "kept", "points": 13}


@pytest.mark.parametrize("cls", [Renaming, Aliased])
async def test_overridden_field_fails_verify_until_a_turn_stores_the_state(kind, cls):
    await kind.run(Old, assign(score=10))
    assert kind.node(cls).verify()[0].failed == 0
    await kind.run(Both, assign(points=11))
    assert kind.node(cls).verify()[0].failed_keys == ["a"]
    assert (await kind.run(cls, assign(points=11))).points == 11
    assert kind.node(cls).verify()[0].failed == 0


async def test_key_that_is_stored_twice_fails_verify(kind):
    await kind.run(votes_model(str), assign(votes={"5.0": 2, "5": 1}))
    assert kind.node(votes_model(float)).verify()[0].failed_keys == ["a"]


async def test_record_under_a_respelled_key_keeps_its_unknown_fields(kind):
    def state_of(item):
        return pydantic.create_model("State", items=(dict[float, item], {}))

    await kind.run(state_of(Old), lambda state: state.items.update({5: Old(note="kept")}))
    narrow = pydantic.create_model("Item", score=(int, 0))
    await kind.run(state_of(narrow), lambda state: setattr(state.items[5], "score", 1))
    assert (await kind.run(state_of(Old))).items == {5: Old(score=1, note="kept")}


@pytest.mark.parametrize("is_pydantic", [True, False])
async def test_typed_dict_keeps_its_unknown_fields(kind, is_pydantic):
    def state_of(**fields):
        row = TypedDict("Row", fields)
        if is_pydantic:
            return pydantic.create_model("State", rows=(list[row], []))
        return msgspec.defstruct("State", [("rows", list[row], [])])

    await kind.run(state_of(a=int, b=int), assign(rows=[{"a": 1, "b": 2}]))
    await kind.run(state_of(a=int), lambda state: state.rows[0].update(a=3))
    assert (await kind.run(state_of(a=int, b=int))).rows == [{"a": 3, "b": 2}]


async def test_new_order_of_a_dict_is_stored_beside_unknown_fields(kind):
    await kind.run(votes_model(str, note=(str, "")), assign(votes={"a": 1, "b": 1}))
    state = await kind.run(votes_model(str), assign(votes={"b": 1, "a": 1}))
    assert list(state.votes) == ["b", "a"]


class Cell(msgspec.Struct, frozen=True):
    x: int


async def test_state_with_records_as_keys_loads_and_keeps_unknown_fields(kind):
    def state_of(*fields):
        return msgspec.defstruct("State", [("votes", dict[Cell, float], {}), *fields])

    await kind.run(state_of(("note", str, "")), assign(note="kept"))
    await kind.run(state_of(), vote(Cell(1)), turns=3)
    state = await kind.run(state_of(("note", str, "")))
    assert (state.votes, state.note) == ({Cell(1): 3}, "kept")


@dataclasses.dataclass
class Resetting:
    cents: int = dataclasses.field(init=False, default=0)

    def __post_init__(self) -> None:
        self.cents = 0


@attrs.define
class Scaling:
    cents: int = 0

    def __attrs_post_init__(self) -> None:
        self.cents *= 100


class Capping(msgspec.Struct):
    cents: int = 0

    def __post_init__(self) -> None:
        self.cents = min(self.cents, 1)


@attrs.define
class ResettingAttrs:
    cents: int = attrs.field(init=False)

    def __attrs_post_init__(self) -> None:
        self.cents = 0


@dataclasses.dataclass
class CappingWithoutInit:
    cents: int = dataclasses.field(init=False, default=0)

    def __post_init__(self) -> None:
        self.cents = min(self.cents, 1)


@pytest.mark.parametrize("cls", [Resetting, ResettingAttrs, Scaling])
async def test_change_that_the_next_load_would_undo_fails_its_turn(kind, cls):
    outer = msgspec.defstruct("State", [("lines", list[cls], [])])
    await kind.run(outer, lambda state: state.lines.append(cls()))
    with pytest.raises(tellwire.ActorFailed, match=r"State\.lines\[…\]\.cents"):
        await kind.run(outer, lambda state: setattr(state.lines[0], "cents", 7))


@pytest.mark.parametrize("cls", [Capping, CappingWithoutInit])
async def test_change_that_a_load_normalizes_is_accepted(kind, cls):
    outer = msgspec.defstruct("State", [("lines", list[cls], [])])
    await kind.run(outer, lambda state: state.lines.append(cls()))
    state = await kind.run(outer, lambda state: setattr(state.lines[0], "cents", 7))
    assert state.lines[0].cents == 1


async def test_normalized_fields_cause_no_warning(kind, caplog):
    @dataclasses.dataclass
    class Recent:
        lines: list[int] = dataclasses.field(default_factory=list)
        email: str = ""
        loads: int = 0

        def __post_init__(self) -> None:
            self.lines, self.email, self.loads = self.lines[-2:], self.email.lower(), next(_numbers)

    def change(state):
        state.lines.append(max(state.lines, default=0) + 1)
        state.email = "Ada"

    state = await kind.run(Recent, change, turns=5)
    assert (state.lines, state.email) == ([4, 5], "ada")
    assert not [record for record in caplog.records if record.name == "tellwire"]


@pytest.mark.parametrize("counts_first", [True, False])
@pytest.mark.parametrize("is_init", [True, False])
async def test_field_that_is_derived_from_a_trimmed_list_is_accepted(kind, is_init, counts_first):
    @dataclasses.dataclass
    class Recent:
        items: list[int] = dataclasses.field(init=is_init, default_factory=list)
        count: int = dataclasses.field(init=False, default=0)

        def __post_init__(self) -> None:
            items, self.items = self.items, self.items[-2:]
            self.count = len(items if counts_first else self.items)

    def add(state):
        state.items.append(1)
        state.count += 1

    assert (await kind.run(Recent, add, turns=5)).items == [1, 1]


async def test_reset_field_beside_a_lasting_change_fails_the_turn(kind):
    @dataclasses.dataclass
    class Cached(Resetting):
        note: str = ""

    with pytest.raises(tellwire.ActorFailed, match=r"State\.cents"):
        await kind.run(Cached, assign(note="kept", cents=7))


async def test_normalized_field_does_not_hide_a_lost_change(kind):
    fields = [("first", Capping | None, None), ("second", Scaling | None, None)]
    outer = msgspec.defstruct("State", fields)

    def change(state):
        state.first, state.second = Capping(), Scaling(1)
        state.first.cents = 7

    with pytest.raises(tellwire.ActorFailed, match=r"State\.second"):
        await kind.run(outer, change)


async def test_derived_fields_and_equivalent_values_are_accepted(kind):
    @dataclasses.dataclass
    class Cart:
        prices: list[float] = dataclasses.field(default_factory=list)
        tip: decimal.Decimal = decimal.Decimal(0)
        total: float = 0
        loads: int = 0

        def __post_init__(self) -> None:
            self.prices.sort()
            self.total, self.loads = sum(self.prices), next(_numbers)

    await kind.run(Cart, assign(prices=(2, 1), tip=1))
    assert (await kind.run(Cart, lambda state: state.prices.append(0.5))).total == 3.5


@tellwire.message("trips.v1.Typed")
class Typed:
    count: int = 0


@pytest.mark.parametrize("effect", ["state", "reminder", "request", "task"])
async def test_value_that_cannot_be_decoded_fails_its_turn_with_the_cause(effect):
    def handle(state: Typed, _: Step | Typed, cx) -> None:
        invalid = Typed("seven")
        state.count = "seven" if effect == "state" else 1
        if effect == "reminder":
            cx.set_reminder("later", invalid, after=60)
        elif effect == "request":
            cx.request(cx.node.entity("kind", "b"), Step(), then=invalid)
        elif effect == "task":
            cx.start_task("job", Step(), then=invalid)

    node = tellwire.Node("Trips")
    node.entities("kind", store=":memory:", readable=True)(handle)
    async with node:
        entity = node.entity("kind", "a")
        with pytest.raises(
            tellwire.ActorFailed, match=r"Expected `int`, got `str` - at `\$.count`"
        ):
            await entity.ask(Step(), timeout=30)
        assert (await entity.read(Typed, timeout=30), await entity.pending()) == (None, [])
