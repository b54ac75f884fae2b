"""Renamed and removed fields, and the fields of newer builds, in each kind of class."""

import copy
import dataclasses
import datetime
import decimal
import itertools
import random
import uuid
from typing import Any, Literal

import attrs
import msgspec
import pydantic
import pytest
from msgspec import msgpack
from test_round_trips import Kind, Step, assign

import tellwire
from tellwire._messages import kind_of_class

_numbers = itertools.count()


def make_dataclass(name, **fields):
    def declare(default):
        is_mutable = isinstance(default, (list, dict))
        return dataclasses.field(default_factory=default.copy) if is_mutable else default

    declared = [(key, cls, declare(default)) for key, (cls, default) in fields.items()]
    return dataclasses.make_dataclass(name, declared)


def make_attrs(name, **fields):
    def declare(default):
        return attrs.field(factory=lambda: copy.deepcopy(default))

    namespace = {key: declare(default) for key, (_, default) in fields.items()}
    annotations = {key: cls for key, (cls, _) in fields.items()}
    return attrs.define(type(name, (), {**namespace, "__annotations__": annotations}))


def make_struct(name, **fields):
    return msgspec.defstruct(name, [(key, *field) for key, field in fields.items()])


@pytest.fixture(params=[make_dataclass, make_attrs, make_struct, pydantic.create_model])
def make(request):
    return request.param


@pytest.fixture
def kind(tmp_path) -> Kind:
    return Kind(tmp_path / "states.db")


def decode(cls, tree, **declaration) -> Any:
    """Decode a tree in each format, and return the result, which must be the same."""
    tellwire.model(f"evolution.v1.Value{next(_numbers)}", **declaration)(cls)
    modules = {"messagepack": msgpack, "json": msgspec.json}
    results = []
    for fmt in kind_of_class(cls).formats:
        try:
            results.append(fmt.decode(modules[fmt.codec].encode(tree)))
        except tellwire.MessageError as error:
            results.append(error)
    assert len(set(map(type, results))) == 1
    if isinstance(results[0], Exception):
        raise results[0]
    return results[0]


def test_record_is_refused_exactly_if_it_has_an_unknown_and_a_missing_field(make):
    inner = make("Inner", a=(int, 0), b=(int | None, None))
    outer = make(
        "Outer", a=(int, 0), items=(list[inner], []), by_name=(dict[str, inner | None], {})
    )
    dice = random.Random(1)

    def record(known: dict) -> tuple[dict, bool]:
        fields = {key: value for key, value in known.items() if dice.random() < 0.8}
        has_unknown = dice.random() < 0.4
        return {**fields, **({"x": 1} if has_unknown else {})}, has_unknown and fields != known

    for _ in range(60):
        (item, is_bad_item), (entry, is_bad_entry) = (record({"a": 1, "b": None}) for _ in "12")
        tree, is_bad = record({"a": 1, "items": [item], "by_name": {"x": entry, "a": None}})
        if is_bad or (is_bad_item and "items" in tree) or (is_bad_entry and "by_name" in tree):
            with pytest.raises(tellwire.MessageError, match="unknown field"):
                decode(outer, tree)
        else:
            assert decode(outer, tree).a == tree.get("a", 0)


async def test_renamed_field_is_refused_until_it_has_an_alias(kind, make):
    await kind.run(make("State", cents=(int, 0)), assign(cents=500))
    renamed = make("State", balance=(int, 0))
    (report,) = kind.node(renamed).verify()
    assert (report.failed_keys, '`aliases={"cents": "balance"}`' in report.text) == (["a"], True)
    async with kind.node(renamed) as node:
        with pytest.raises(tellwire.ActorFailed, match="unknown field `cents`"):
            await node.entity("kind", "a").ask(Step(), timeout=30)
        with pytest.raises(tellwire.ReadError, match="unknown field `cents`"):
            await node.entity("kind", "a").read(renamed, timeout=30)
    aliases = {"cents": "balance"}
    assert kind.node(renamed, aliases=aliases).verify()[0].failed == 0
    assert (await kind.run(renamed, aliases=aliases)).balance == 500
    # A turn without a change has kept the state readable for the earlier build.
    assert (await kind.run(make("State", cents=(int, 0)))).cents == 500
    await kind.run(renamed, assign(balance=501), aliases=aliases)
    assert (await kind.run(renamed)).balance == 501
    assert kind.node(renamed).verify()[0].ignore == {}


async def test_verify_prints_the_ignore_list_that_makes_a_state_load(kind, make):
    line = make("Line", sku=(str, ""), discount=(int, 0))
    old = make("State", coupon=(str, ""), lines=(list[line], []))
    await kind.run(old, assign(coupon="spring", lines=[line(sku="tea", discount=5)]))
    line = make("Line", sku=(str, ""), is_gift=(bool, False))
    new = make("State", lines=(list[line], []), note=(str, ""))
    (report,) = kind.node(new).verify()
    assert (report.failed, 'ignore=["coupon", "lines.discount"]' in report.text) == (1, True)
    (ignore,) = report.ignore.values()
    assert (await kind.run(new, assign(note="a"), ignore=ignore)).lines == [line(sku="tea")]
    (report,) = kind.node(new).verify()
    assert (report.failed, report.ignore) == (0, {})


async def test_field_that_was_never_assigned_does_not_prevent_a_rollback(kind):
    builds = [
        make_dataclass("State", **dict.fromkeys(names, (int, 0))) for names in ("a", "ab", "abc")
    ]
    await kind.run(builds[0], assign(a=1))
    await kind.run(builds[2], assign(c=3))
    assert (await kind.run(builds[1])).a == 1


def test_aliases_apply_at_any_depth_and_come_with_a_declared_class(make):
    line = make("Line", count=(int, 0))
    tree = {"lines": {"qty": [{"qty": 2}]}}
    cart = make("Cart", lines=(dict[str, list[line]], {}))
    assert decode(cart, tree, aliases={"lines.qty": "count"}).lines == {"qty": [line(count=2)]}
    assert decode(line, {"qty": 2}, aliases={"qty": "count"}).count == 2
    assert decode(cart, tree).lines == {"qty": [line(count=2)]}


def test_each_position_of_a_tuple_has_its_own_class(make):
    account = make("Account", balance=(int, 0))
    cls = make("Pair", pair=(tuple[dict[str, int], account] | None, None))
    tree, aliases = {"pair": [{"cents": 1}, {"cents": 500}]}, {"pair.cents": "balance"}
    with pytest.raises(tellwire.MessageError, match=r"unknown field `pair\.cents`"):
        decode(cls, tree)
    assert decode(cls, tree, aliases=aliases).pair == ({"cents": 1}, account(balance=500))
    assert decode(cls, {"pair": [{}, {"balance": 1}]}).pair[1].balance == 1


def test_value_under_both_names_is_refused_unless_the_old_name_is_ignored(make):
    cls, aliases = make("Account", balance=(int, 0)), {"cents": "balance"}
    with pytest.raises(tellwire.MessageError, match="both `balance` and its alias"):
        decode(cls, {"cents": 500, "balance": 7}, aliases=aliases)
    for tree, balance in [({"cents": 500, "balance": 7}, 7), ({"cents": 500}, 500)]:
        assert decode(cls, tree, aliases=aliases, ignore=["cents"]).balance == balance


@pytest.mark.parametrize(
    "declaration",
    [{"ignore": ["a"]}, {"ignore": ["a.b"]}, {"aliases": {"b": "c"}}, {"aliases": {"a": "a"}}],
)
def test_path_that_does_not_fit_the_class_is_refused(make, declaration):
    with pytest.raises(tellwire.MessageError, match=r"^Plain: "):
        tellwire.model("evolution.v1.Plain", **declaration)(make("Plain", a=(int, 0)))


def test_ordinary_field_types_survive_an_alias(make):
    values = {
        "id": uuid.uuid4(),
        "at": datetime.datetime(2027, 1, 2, 3, tzinfo=datetime.timezone.utc),
        "price": decimal.Decimal("1.10"),
    }
    fields = {key: (type(value) | None, None) for key, value in values.items()}
    cls = make("Sale", any=(Any, None), count=(int, 0), **fields)
    tree = {**msgspec.to_builtins(values), "any": {"qty": 1}, "qty": 2}
    assert decode(cls, tree, aliases={"qty": "count"}) == cls(any={"qty": 1}, count=2, **values)


def test_field_that_is_not_always_written_is_not_missing():
    class Sparse(msgspec.Struct, omit_defaults=True):
        a: int = 0

    class Patch(msgspec.Struct):
        a: int | msgspec.UnsetType = msgspec.UNSET

    class Terse(pydantic.BaseModel):
        a: int | None = None

        @pydantic.model_serializer(mode="wrap")
        def without_none(self, serialize):
            return {key: value for key, value in serialize(self).items() if value is not None}

    class Open(pydantic.BaseModel, extra="allow"):
        a: int = 0

    for cls in (Sparse, Patch, Terse, Open):
        assert decode(cls, {"newer": 1}).a == cls().a


def test_member_of_a_union_is_compared_with_its_own_fields():
    class Circle(msgspec.Struct, tag=True, rename="camel"):
        outer_radius: int = 0

    class Square(msgspec.Struct, tag=True):
        side: int = 0

    class Cat(pydantic.BaseModel):
        type: Literal["Circle"] = "Circle"
        outerRadius: int = 0

    class Dog(pydantic.BaseModel):
        type: Literal["Square"] = "Square"
        side: int = 0

    model = pydantic.create_model("Shapes", shape=(Cat | Dog, ...))
    for cls in (make_struct("Shapes", shape=(Circle | Square,)), model):
        assert decode(cls, {"shape": {"type": "Square", "side": 1, "newer": 1}}).shape.side == 1
        with pytest.raises(tellwire.MessageError, match=r"unknown field `shape\.side`"):
            decode(cls, {"shape": {"type": "Circle", "side": 1}})
        aliases = {"shape.side": "outerRadius"}
        assert decode(cls, {"shape": {"type": "Square", "side": 1}}, aliases=aliases).shape.side


def test_ignored_field_passes_a_class_that_forbids_unknown_fields():
    class Strict(msgspec.Struct, forbid_unknown_fields=True):
        a: int

    class Model(pydantic.BaseModel, extra="forbid"):
        a: int

    for cls in (Strict, Model):
        assert decode(cls, {"a": 1, "b": 2}, ignore=["b"]).a == 1


def snake_case(fields):
    return {key.replace("-", "_"): value for key, value in fields.items()}


def from_status(fields):
    fields = dict(fields)
    return {**fields, "is_paid": True} if fields.get("status") == "paid" else fields


@pytest.mark.parametrize(
    ("validator", "tree", "is_paid"),
    [
        (snake_case, {"is-paid": True}, True),
        (snake_case, {"is-paid": False}, False),
        (from_status, {"status": "paid"}, True),
        (from_status, {"status": "open"}, False),
        (snake_case, {"paid": True}, None),
        (from_status, {"paid": True}, None),
    ],
)
def test_key_is_unknown_only_if_no_validator_reads_it(validator, tree, is_paid):
    class Order(pydantic.BaseModel):
        id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
        is_paid: bool = False

        convert = pydantic.model_validator(mode="before")(staticmethod(validator))

    if is_paid is None:
        with pytest.raises(tellwire.MessageError, match="unknown field `paid`"):
            decode(Order, tree)
    else:
        assert decode(Order, tree).is_paid == is_paid


@pytest.mark.parametrize("by_name", [True, False])
def test_new_pydantic_alias_is_a_renaming_unless_the_name_is_read_too(by_name):
    class Account(pydantic.BaseModel, populate_by_name=by_name):
        in_cents: int = pydantic.Field(0, alias="inCents")

    if by_name:
        assert decode(Account, {"in_cents": 5}).in_cents == 5
    else:
        with pytest.raises(tellwire.MessageError, match="unknown field `in_cents`"):
            decode(Account, {"in_cents": 5})


def test_unset_fields_stay_unset_beside_an_ignored_field():
    old = pydantic.create_model("Patch", a=(int, 0), b=(int, 0))
    new = pydantic.create_model("Patch", a=(int, 0))
    tellwire.model("evolution.v1.Patch")(old)
    tellwire.model("evolution.v1.Patch", ignore=["b"])(new)
    payload = kind_of_class(old).formats[0].encode(old(b=1))
    assert kind_of_class(new).formats[0].decode(payload).model_fields_set == set()


class Comment(pydantic.BaseModel):
    text: str = ""
    replies: "list[Comment]" = []


def test_recursive_class_is_checked_at_every_depth():
    tree = {"text": "", "replies": [{"text": "", "replies": [{"body": "a", "replies": []}]}]}
    with pytest.raises(tellwire.MessageError, match="unknown field `body`"):
        decode(Comment, tree)
    assert decode(Comment, tree, aliases={"body": "text"}).replies[0].replies[0].text == "a"


def replace(record, **changes):
    if isinstance(record, pydantic.BaseModel):
        return record.model_copy(update=changes)
    if isinstance(record, msgspec.Struct):
        return msgspec.structs.replace(record, **changes)
    return (attrs.evolve if attrs.has(type(record)) else dataclasses.replace)(record, **changes)


async def store_notes(kind, make):
    """Store lines with notes, and return the classes of the new and the old build."""
    fields = {"text": (str, ""), "role": (Literal["user"], "user"), "count": (int, 1)}
    line = make("Line", **fields, note=(str, ""))
    new = make("State", lines=(list[line], []))
    await kind.run(new, assign(lines=[line(text=text, note=text) for text in ("one", "two")]))
    return new, make("Line", **fields)


async def test_moved_copy_that_would_drop_an_unknown_field_fails_the_turn(kind, make):
    new, line = await store_notes(kind, make)

    def change(state):
        state.lines.append(replace(state.lines.pop(0), count=2))

    with pytest.raises(tellwire.ActorFailed, match="field `note`"):
        await kind.run(make("State", lines=(list[line], [])), change)
    assert [each.note for each in (await kind.run(new)).lines] == ["one", "two"]


async def test_old_build_may_drop_one_record_and_add_another(kind, make):
    new, line = await store_notes(kind, make)

    def change(state):
        state.lines = [*state.lines[1:], line(text="three")]

    await kind.run(make("State", lines=(list[line], [])), change)
    assert [each.note for each in (await kind.run(new)).lines] == ["two", ""]


@pytest.mark.parametrize(("step", "notes"), [(-1, ["two", "one"]), (2, ["one"])])
async def test_unknown_fields_follow_records_that_a_hook_sorts_or_trims(kind, step, notes):
    new, line = await store_notes(kind, make_struct)

    class Old(msgspec.Struct):
        lines: list[line] = []

        def __post_init__(self) -> None:
            if [each.text for each in self.lines] == ["one", "two"]:
                self.lines = self.lines[::step]

    await kind.run(Old, lambda state: setattr(state.lines[0], "count", 2))
    assert [each.note for each in (await kind.run(new)).lines] == notes
