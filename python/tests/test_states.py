"""Stored states of Python entities: validation, upgrades, indexes and verification."""

import asyncio
import dataclasses
import typing

import msgspec
import pydantic
import pytest
from msgspec import msgpack

import tellwire
from tellwire import testing
from tellwire._states import StateClass
from tellwire._unknown_fields import UnknownFields


@tellwire.message("states.v1.Chat")
class ChatV1:
    title: str = ""


@tellwire.message("states.v2.Chat")
class Chat:
    subject: str = ""


@tellwire.message("states.v1.Rename")
class Rename:
    text: str | None


@tellwire.message("states.v1.Expire")
class Expire:
    pass


async def old(state: ChatV1, message: Rename | Expire, cx) -> None:
    state.title += message.text
    cx.set_reminder("expire", Expire(), after=3600)


async def new(state: Chat, message: Rename) -> str:
    previous, state.subject = state.subject, message.text
    return previous


def upgrade(state: ChatV1) -> Chat:
    return Chat(state.title)


def host(handler, store, **options) -> tellwire.Node:
    node = tellwire.Node("States")
    node.entities("chat", store=store, readable=True, **options)(handler)
    return node


async def rename(node: tellwire.Node, key: str, text: str | None) -> str:
    return await node.entity("chat", key).ask(Rename(text), timeout=60)


async def find(node: tellwire.Node, **query) -> list[tuple[str, Chat]]:
    while True:
        try:
            return [entry async for entry in node.find("chat", Chat, timeout=30, **query)]
        except tellwire.IndexBuilding:
            pass


async def test_state_that_cannot_be_loaded_or_indexed_fails_only_its_turn():
    indexes = {"words": lambda state: 7 if state.subject == "number" else state.subject.split()}
    async with testing.isolated(host(new, "unused.db", indexes=indexes)) as node:
        await rename(node, "ada", "green tea")
        for text, cause in {
            None: "does not match its class",
            "number": "type int",
            "x" * 600: "512 bytes",
        }.items():
            with pytest.raises(tellwire.ActorFailed, match=cause):
                await rename(node, "ada", text)
        assert await rename(node, "ada", "black tea") == "green tea"
        assert await find(node, index="words", equals="green") == []
        assert await find(node, index="words") == [("ada", Chat("black tea"))] * 2


async def test_old_states_are_upgraded_for_turns_readers_and_a_new_index(tmp_path):
    store, keys = tmp_path / "chats.db", [f"{number:03}" for number in range(250)]
    async with host(old, store) as node:
        await asyncio.gather(*(rename(node, key, key) for key in keys))
    async with host(
        new, store, upgrades=[upgrade], indexes={"subject": lambda state: state.subject}
    ) as node:
        assert await find(node, index="subject") == [(key, Chat(key)) for key in keys]
        assert await rename(node, "000", "changed") == "000"
        assert await rename(node, "001", "001") == "001"
        found = await find(node, index="subject", start="248", reverse=True)
        assert [key for key, _ in found] == ["000", "249", "248"]
    # Only the changed state has been stored in the new version.
    async with host(old, store) as node:
        await rename(node, "001", "!")
        with pytest.raises(tellwire.ActorFailed, match="upgrades"):
            await rename(node, "000", "!")
        with pytest.raises(tellwire.ReadError, match="strict=False"):
            await node.find_page("chat", ChatV1, timeout=30)
        page = await node.find_page("chat", ChatV1, limit=1000, strict=False, timeout=30)
        assert (len(page.entries), list(page.undecodable)) == (249, ["000"])
        with pytest.raises(tellwire.ReadError, match="'000'"):
            [entry async for entry in node.find("chat", ChatV1, timeout=30)]


async def test_downgrade_serves_old_readers_and_a_rollback(tmp_path):
    def downgrade(state: Chat) -> ChatV1:
        return ChatV1(state.subject)

    for handler, expected in ((new, "a"), (old, "aa")):
        async with host(handler, tmp_path / "chats.db", upgrades=[upgrade, downgrade]) as node:
            await rename(node, "ada", "a")
            for cls in (Chat, ChatV1):
                assert await node.entity("chat", "ada").read(cls, timeout=30) == cls(expected)


async def test_handler_may_take_several_state_classes(tmp_path):
    async def both(state: Chat | ChatV1, _: Rename) -> str:
        return repr(state)

    async with host(old, tmp_path / "chats.db") as node:
        await rename(node, "ada", "tea")
    async with host(both, tmp_path / "chats.db") as node:
        assert [await rename(node, key, "") for key in ("ada", "bob")] == [
            repr(ChatV1("tea")),
            repr(Chat()),
        ]


async def test_verify_finds_unknown_states_and_messages(tmp_path, programs):
    store = tmp_path / "chats.db"
    with pytest.raises(tellwire.StartError, match="does not exist"):
        host(old, store).verify()
    async with host(old, store) as node:
        await rename(node, "ada", "tea")
    hosts = [host(old, store), host(new, store, upgrades=[upgrade]), host(new, store)]
    reports = [node.verify()[0] for node in hosts]
    assert [(report.decoded, report.failed_keys) for report in reports] == [
        (2, []),
        (1, ["ada"]),
        (0, ["ada"] * 2),
    ]
    (tmp_path / "app.py").write_text(f"from test_states import *\nnode = host(new, {str(store)!r})")
    command = programs.tellwire("verify", "app:node", PYTHONPATH=str(tmp_path))
    assert (command.wait(), command.seen) == (1, str(reports[2]).splitlines())


async def test_verify_reports_states_that_cannot_be_indexed(tmp_path):
    store = tmp_path / "chats.db"
    async with host(new, store) as node:
        for key, text in {"good": "7", "raises": "secret", "long": "0" * 600}.items():
            await rename(node, key, text)
    indexes = {"number": lambda state: state.subject if int(state.subject) >= 0 else None}
    (report,) = host(new, store, indexes=indexes).verify()
    assert (report.decoded, sorted(report.failed_keys)) == (1, ["long", "raises"])
    assert "`number` has raised ValueError" in str(report) and "secret" not in str(report)


async def test_verify_names_the_cause_without_the_value(tmp_path):
    def run(annotation) -> tellwire.Node:
        cls = tellwire.message("states.v1.Mode")(
            msgspec.defstruct("Mode", [("name", annotation, "on")])
        )

        def handle(state: cls, message: Rename) -> None:
            state.name = message.text

        return host(handle, tmp_path / "chats.db")

    async with run(str) as node:
        await rename(node, "ada", "secret")
    (report,) = run(typing.Literal["on"]).verify()
    assert str(report).endswith("Invalid enum value - at `$.name`")


async def test_verify_changes_no_file_and_names_the_other_kinds(tmp_path):
    store, renamed = tmp_path / "chats.db", tellwire.Node("States")
    async with host(new, store) as node:
        await rename(node, "ada", "tea")
    renamed.entities("conversation", store=store)(new)
    before = store.read_bytes()
    assert renamed.verify()[0].other_kinds == ["chat"]
    assert host(new, store).verify()[0].other_kinds is None
    assert store.read_bytes() == before


def test_verify_creates_no_store_in_a_wrong_database(postgres):
    for _ in range(2):
        with pytest.raises(tellwire.StartError):
            host(new, postgres.url).verify()


async def test_turn_that_grows_a_state_beyond_its_limit_fails():
    async with testing.isolated(host(new, "unused.db", max_state_bytes=100)) as node:
        await rename(node, "ada", "tea")
        with pytest.raises(tellwire.ActorFailed, match="max_state_bytes"):
            await rename(node, "ada", "x" * 100)
        assert await rename(node, "ada", "") == "tea"


async def test_states_are_private_by_default():
    async with testing.cluster(1) as (node,):
        node.entities("chat", store=":memory:")(new)
        with pytest.raises(tellwire.ReadError, match="readable=True") as raised:
            await node.entity("chat", "ada").read(Chat, timeout=30)
        assert raised.value.reason == "not_readable"


def test_operators_see_unknown_fields_and_cannot_erase_them_by_accident():
    states = StateClass(Chat, (), {}, {})
    binary, text = states.wire_names
    shown, _ = states.convert((binary, msgpack.encode({"subject": "a", "credit": 50})), [text])
    assert shown == (text, b'{"subject":"a","credit":50}')
    assert "no field 'credit'" in states.convert(shown, [binary])


@pytest.mark.parametrize("make", [dataclasses.make_dataclass, msgspec.defstruct, None])
def test_changed_copy_inherits_unknown_fields_but_another_record_does_not(make):
    fields = [("id", str), ("status", str, "new")]
    job = make("Job", fields) if make else pydantic.create_model("Job", id=str, status=(str, "new"))

    def encode(jobs):
        return "messagepack:", msgpack.encode(jobs, enc_hook=dict)

    before = [job(id="a"), job(id="b")]
    stored = encode([{"id": each.id, "status": "new", "approved": True} for each in before])
    after = [job(id="a", status="done"), job(id="c")]
    unknown = UnknownFields(before, stored, encode(before))
    _, payload = unknown.restore(after, encode(after), lambda _: True)
    assert [each.get("approved") for each in msgpack.decode(payload)] == [True, None]


async def test_second_migration_keeps_the_upgrades_of_the_first(tmp_path):
    @tellwire.message("states.v3.Chat")
    class ChatV3:
        topic: str = ""

    def to_v3(state: Chat) -> ChatV3:
        return ChatV3(state.subject)

    def to_v2(state: ChatV3) -> Chat:
        return Chat(state.topic)

    def to_v1(state: Chat) -> ChatV1:
        return ChatV1(state.subject)

    async def newest(state: ChatV3, message: Rename) -> None:
        state.topic += message.text

    for count, handler in enumerate((old, newest, old), 1):
        async with host(
            handler, tmp_path / "chats.db", upgrades=[upgrade, to_v1, to_v3, to_v2]
        ) as node:
            await rename(node, "ada", "a")
            for cls in (ChatV1, Chat, ChatV3):
                assert await node.entity("chat", "ada").read(cls, timeout=30) == cls("a" * count)
