"""Collections of Python entities."""

import asyncio
from dataclasses import field, replace

import pytest
from conftest import Programs
from msgspec import msgpack

import tellwire
from tellwire import testing
from tellwire._collections import span_options
from tellwire._port import wait


@tellwire.message("rows.v1.Count")
class Count:
    lines: int = 0


@tellwire.message("rows.v1.Line")
class Line:
    text: str


@tellwire.message("rows.v1.Board")
class Board:
    lines: list[Line] = field(default_factory=list)


@tellwire.message("rows.v2.Line")
class SignedLine:
    text: str
    author: str


@tellwire.message("rows.v1.Item")
class Item:
    count: int
    cents: int = 0

    def __post_init__(self) -> None:
        self.count = min(self.count, 10)
        self.cents = 100 * self.count


@tellwire.message("rows.v1.Run")
class Run:
    pass


LINES = tellwire.Collection("lines", int, Line)
NAMES = tellwire.Collection("names", str, Line)


class Host:
    """A node whose entities run the function that is passed to `run`."""

    def __init__(self, node=None, store=":memory:", collections=(LINES, NAMES), **options):
        self.node = node or tellwire.Node("Rows")

        @self.node.entities("chat", store=store, collections=collections, readable=True, **options)
        async def chat(state: Count, _: Run, cx: tellwire.EntityContext) -> None:
            self.result = await self.function(state, cx)

    async def run(self, function):
        self.function = function
        await self.node.entity("chat", "ada").ask(Run(), timeout=60)
        return self.result


async def append(state: Count, cx, text: str = "python") -> list[str]:
    cx.rows(LINES).put(state.lines, Line(text))
    state.lines += 1
    return [line.text for _, line in (await cx.rows(LINES).list()).entries]


async def test_turn_and_client_page_through_rows() -> None:
    async def fill(_, cx) -> None:
        for number in [0, 1, 2, 256, 2**64 - 1]:
            cx.rows(LINES).put(number, Line(str(number)))
        for name in ["", "a", "a\0", "ab", "b"]:
            cx.rows(NAMES).put(name, Line(name))

    async def change(_, cx) -> None:
        lines, names = cx.rows(LINES), cx.rows(NAMES)
        lines.remove(1)
        found = await asyncio.gather(*map(lines.get, [0, 1, 3, 2**64 - 1]), names.get("a"))
        assert found == [Line("0"), None, None, Line(str(2**64 - 1)), Line("a")]
        assert ids(await lines.list(start=-5, before=256)) == [0, 2]
        assert ids(await names.list(prefix="a", reverse=True)) == ["ab", "a\0", "a"]

    def ids(page: tellwire.RowPage) -> list:
        return [id for id, _ in page.entries]

    async with testing.cluster(1) as (node,), testing.client(node) as client:
        host = Host(node, indexes={"lines": lambda count: str(count.lines)})
        await host.run(fill)
        await host.run(change)
        chat = client.entity("chat", "ada")
        assert await chat.read(Count, timeout=60) == Count()
        first = await chat.read_rows(LINES, limit=1)
        assert first == tellwire.RowPage([(0, Line("0"))], {}, 0)
        rest = await asyncio.to_thread(chat.read_rows_blocking, LINES, after=first.next)
        assert (ids(rest), rest.next) == ([2, 256, 2**64 - 1], None)
        with pytest.raises(tellwire.ReadError, match="no collection `other`"):
            await chat.read_rows(tellwire.Collection("other", int, Line))
        await node.entity("chat", "ada").purge()
        assert (await chat.read_rows(NAMES)).entries == []


@pytest.mark.parametrize("limit", [0, -1])
async def test_limit_of_zero_gives_an_empty_last_page(limit) -> None:
    async def read(_, cx) -> tellwire.RowPage:
        return await cx.rows(LINES).list(limit=limit)

    host, empty = Host(), tellwire.RowPage([], {}, None)
    async with host.node:
        for _ in range(2):
            await host.run(append)
        assert await host.run(read) == empty
        assert await host.node.entity("chat", "ada").read_rows(LINES, limit=limit) == empty
        states = await host.node.find_page("chat", Count, limit=limit)
        assert (states.entries, states.next) == ([], None)


async def test_exception_and_refusal_discard_rows() -> None:
    def ending_with(error: Exception):
        async def function(state, cx) -> None:
            await append(state, cx, "discarded")
            raise error

        return function

    host = Host()
    async with host.node:
        await host.run(append)
        await host.run(ending_with(tellwire.Refuse()))
        with pytest.raises(tellwire.ActorFailed):
            await host.run(ending_with(ValueError()))
        assert (await host.node.entity("chat", "ada").read_rows(LINES)).entries == [
            (0, Line("python"))
        ]


async def test_clear_removes_the_earlier_rows_of_one_collection() -> None:
    async def fill(state, cx) -> None:
        await append(state, cx, "stored")
        cx.rows(NAMES).put("a", Line("a"))

    async def start_over(state, cx) -> list[str]:
        await append(state, cx, "staged")
        await cx.rows(LINES).clear()
        return await append(state, cx, "new")

    async def clear_names(_, cx) -> None:
        await cx.rows(NAMES).clear()

    async def refuse(state, cx) -> None:
        await clear_names(state, cx)
        raise tellwire.Refuse

    host = Host()
    async with host.node:
        chat = host.node.entity("chat", "ada")
        await host.run(fill)
        assert await host.run(start_over) == ["new"]
        await host.run(refuse)
        assert (await chat.read_rows(NAMES)).entries == [("a", Line("a"))]
        await host.run(clear_names)
        assert (await chat.read_rows(NAMES)).entries == []
        assert (await chat.read_rows(LINES)).entries == [(2, Line("new"))]
        assert await chat.read(Count) == Count(3)


async def test_put_after_forget_fails_the_turn() -> None:
    async def start_over(state, cx) -> None:
        cx.forget()
        with pytest.raises(tellwire.Error, match="after `forget`"):
            await append(state, cx)

    async def append_and_forget(state, cx) -> None:
        await append(state, cx)
        cx.forget()

    host = Host()
    async with host.node:
        chat = host.node.entity("chat", "ada")
        await host.run(append)
        with pytest.raises(tellwire.ActorFailed, match="after `forget`"):
            await host.run(start_over)
        assert len((await chat.read_rows(LINES)).entries) == 1
        await host.run(append_and_forget)
        assert (await chat.read_rows(LINES)).entries == []


async def test_change_of_the_state_after_forget_fails_the_turn() -> None:
    async def forget_and_change(state, cx) -> None:
        cx.forget()
        state.lines = 7

    async def change_and_forget(state, cx) -> None:
        state.lines = 7
        cx.forget()

    async def forget_and_reset(state, cx) -> None:
        cx.forget()
        state.lines = 0

    host = Host()
    async with host.node:
        chat = host.node.entity("chat", "ada")
        for forget in (change_and_forget, forget_and_reset):
            await host.run(append)
            with pytest.raises(tellwire.ActorFailed, match="after `forget`"):
                await host.run(forget_and_change)
            assert await chat.read(Count) == Count(1)
            await host.run(forget)
            assert await chat.read(Count) is None


async def test_invalid_calls_raise_and_stage_nothing() -> None:
    async def misuse(_, cx) -> tellwire.Rows:
        lines, names = cx.rows(LINES), cx.rows(NAMES)
        for error, call in [
            (TypeError, lambda: lines.put("1", Line(""))),
            (TypeError, lambda: lines.put(True, Line(""))),
            (ValueError, lambda: lines.put(-1, Line(""))),
            (tellwire.MessageError, lambda: lines.put(1, Count())),
            (tellwire.MessageError, lambda: lines.put(1, Line(7))),
            (tellwire.Error, lambda: lines.put(1, Line("x" * 2**20))),
            (tellwire.Error, lambda: names.put("x" * 513, Line(""))),
            (tellwire.Error, lambda: cx.rows(tellwire.Collection("lines", str, Line))),
        ]:
            with pytest.raises(error):
                call()
        with pytest.raises(TypeError, match="unexpected argument `end`"):
            await lines.list(end=3)
        return lines

    host = Host()
    async with host.node:
        late = await host.run(misuse)
        assert await host.node.entity("chat", "ada").read(Count) is None
        with pytest.raises(tellwire.Error, match="after the turn"):
            late.put(1, Line(""))
    with pytest.raises(tellwire.Error, match="require a store"):
        Host(store=False)


async def test_rows_of_an_older_class_need_an_upgrade(tmp_path) -> None:
    signed = tellwire.Collection("lines", int, SignedLine)

    def sign(line: Line) -> SignedLine:
        return SignedLine(line.text, "unknown")

    async def read(_, cx) -> tellwire.RowPage:
        return await cx.rows(signed).list(strict=False)

    old = Host(store=tmp_path / "store")
    async with old.node:
        await old.run(append)
    careless = Host(store=tmp_path / "store", collections=[signed])
    (report,) = careless.node.verify()
    assert report.failed == 1
    assert "`lines`, ID `0`" in report.text
    async with careless.node:
        assert list((await careless.run(read)).undecodable) == [0]
    new = Host(store=tmp_path / "store", collections=[signed], upgrades=[sign])
    assert [(report.decoded, report.failed) for report in new.node.verify()] == [(2, 0)]
    async with new.node:
        page = await new.run(read)
        assert page.entries == [(0, SignedLine("python", "unknown"))]
        assert await new.node.entity("chat", "ada").read_rows(signed) == page


async def test_put_accepts_a_change_that_the_next_load_normalizes() -> None:
    items = tellwire.Collection("items", int, Item)

    async def change(_, cx) -> Item:
        cx.rows(items).put(0, Item(1))
        item = await cx.rows(items).get(0)
        item.count = 5
        cx.rows(items).put(0, item)
        assert (await cx.rows(items).get(0)).cents == 500
        item.count = 50
        cx.rows(items).put(0, item)
        return await cx.rows(items).get(0)

    host = Host(collections=[items])
    async with host.node:
        assert (await host.run(change)).cents == 1000


async def test_put_keeps_the_fields_of_a_newer_program() -> None:
    async def add_field(_, cx) -> None:
        stored = msgpack.encode({"text": "a", "author": "bob"})
        cx.rows(LINES).put(0, Line(""))
        cx._turn.set_row("lines", 0, ("messagepack:rows.v1.Line", stored))

    async def edit(_, cx) -> dict:
        line = await cx.rows(LINES).get(0)
        await cx.rows(LINES).list()
        line.text += "b"
        cx.rows(LINES).put(0, line)
        rows, _, _ = await wait(cx._turn.list_rows, span_options(LINES, {}))
        return msgpack.decode(rows[0][1][1])

    host = Host()
    async with host.node:
        await host.run(add_field)
        assert await host.run(edit) == {"text": "ab", "author": "bob"}


async def test_kind_with_another_type_of_id_does_not_start(tmp_path) -> None:
    host = Host(store=tmp_path / "store")
    async with host.node:
        await host.run(append)
    changed = Host(store=tmp_path / "store", collections=[tellwire.Collection("lines", str, Line)])
    with pytest.raises(tellwire.Error, match="collection `lines`"):
        async with changed.node:
            pass
    async with host.node:
        assert await host.run(append) == ["python", "python"]


async def add_undecodable_row(_, cx) -> None:
    cx.rows(LINES).put(0, Line("a"))
    cx._turn.set_row("lines", 1, ("messagepack:rows.v1.Line", msgpack.encode({"text": 7})))


async def test_list_fails_the_turn_on_an_undecodable_row() -> None:
    async def count(state, cx) -> None:
        assert (await cx.rows(LINES).list(before=1)).entries == [(0, Line("a"))]
        state.lines = len((await cx.rows(LINES).list()).entries)

    host = Host()
    async with host.node:
        chat = host.node.entity("chat", "ada")
        await host.run(add_undecodable_row)
        with pytest.raises(tellwire.ActorFailed, match=r"ReadError.*strict=False"):
            await host.run(count)
        assert await chat.read(Count) == Count(0)
        with pytest.raises(tellwire.ReadError, match="strict=False"):
            await chat.read_rows(LINES)


async def test_lenient_page_lists_its_undecodable_rows() -> None:
    async def handle(_, cx) -> tellwire.RowPage:
        with pytest.raises(tellwire.ReadError):
            await cx.rows(LINES).get(1)
        return await cx.rows(LINES).list(strict=False)

    host = Host()
    async with host.node:
        await host.run(add_undecodable_row)
        read = await host.node.entity("chat", "ada").read_rows(LINES, strict=False)
        for page in (read, await host.run(handle)):
            assert (page.entries, list(page.undecodable)) == ([(0, Line("a"))], [1])


async def stored_rows(cx, collection) -> dict:
    rows, _, _ = await wait(cx._turn.list_rows, span_options(collection, {}))
    return {id: msgpack.decode(payload) for id, (_, payload) in rows}


def signed(text: str) -> dict:
    """Return a line as a newer program stores it."""
    return {"text": text, "author": f"author of {text}"}


async def after_moves(move, lines_in_state: str) -> tuple[list, dict, dict]:
    """Run `move` on the data of a newer program, and return the state, `LINES` and `NAMES`."""
    node, found = tellwire.Node("Rows"), []

    @node.entities("board", store=":memory:", collections=[LINES, NAMES])
    async def board(state: Board, step: Count, cx: tellwire.EntityContext) -> None:
        if step.lines == 0:
            for id, text in enumerate("abc"):
                row = "messagepack:rows.v1.Line", msgpack.encode(signed(text))
                cx._turn.set_row("lines", id, row)
            stored = msgpack.encode({"lines": list(map(signed, lines_in_state))})
            cx.take_reply().send(None)
            cx._turn.commit(("messagepack:rows.v1.Board", stored), [], [], None)
        elif step.lines == 1:
            await move(state, cx.rows(LINES), cx.rows(NAMES))
        else:
            found.append(msgpack.decode(cx._turn.state[1])["lines"])
            found.extend([await stored_rows(cx, LINES), await stored_rows(cx, NAMES)])

    async with node:
        for step in range(3):
            await node.entity(board, "ada").ask(Count(step), timeout=60)
    return tuple(found)


@pytest.mark.parametrize("lines_in_state", ["", "s"])
async def test_unknown_fields_follow_an_object_between_state_and_rows(lines_in_state) -> None:
    async def move(state, lines, names) -> None:
        a, b, c = [line for _, line in (await lines.list()).entries]
        for id in range(3):
            lines.remove(id)
        for line in state.lines:
            names.put(line.text, line)
        lines.put(7, a)
        names.put("b", b)
        state.lines = [c]

    state, lines, names = await after_moves(move, lines_in_state)
    assert (state, lines) == ([signed("c")], {7: signed("a")})
    assert names == {text: signed(text) for text in "b" + lines_in_state}


async def test_clear_ends_inheritance_by_id_but_not_by_identity() -> None:
    async def move(_, lines, names) -> None:
        a, _, c = [line for _, line in (await lines.list()).entries]
        await lines.clear()
        lines.put(0, a)
        lines.put(1, Line("new"))
        names.put("c", c)

    _, lines, names = await after_moves(move, "")
    assert (lines, names) == ({0: signed("a"), 1: {"text": "new"}}, {"c": signed("c")})


async def test_copy_inherits_unknown_fields_although_its_original_has_moved_to_a_row() -> None:
    async def move(state, lines, names) -> None:
        a, b, c = [line for _, line in (await lines.list()).entries]
        names.put("s", state.lines[0])
        state.lines[0] = Line("s")
        names.put("a", a)
        lines.put(0, Line("a"))
        lines.put(1, b)
        lines.put(1, replace(b))
        names.put("c", c)
        names.remove("c")
        lines.put(2, replace(c))

    state, lines, names = await after_moves(move, "s")
    assert state == [signed("s")]
    assert lines == {0: signed("a"), 1: signed("b"), 2: signed("c")}
    assert names == {"a": signed("a"), "s": signed("s")}


async def change_a_copy(_, lines, names) -> None:
    lines.put(0, replace(await lines.get(0), text="changed"))


async def move_a_copy(state, lines, names) -> None:
    state.lines.append(replace(await lines.get(0)))
    lines.remove(0)


async def move_a_copy_after_clear(_, lines, names) -> None:
    line = await lines.get(0)
    await lines.clear()
    names.put("a", replace(line))


async def archive_a_copy(state, lines, names) -> None:
    names.put("s", replace(state.lines.pop()))


@pytest.mark.parametrize(
    "move", [change_a_copy, move_a_copy, move_a_copy_after_clear, archive_a_copy]
)
async def test_copy_that_would_drop_unknown_fields_fails_the_turn(move) -> None:
    with pytest.raises(tellwire.ActorFailed, match="field `author`"):
        await after_moves(move, "s")


async def test_new_record_may_take_the_place_of_one_that_has_moved() -> None:
    async def move(state, lines, names) -> None:
        old, state.lines[0] = state.lines[0], Line("new")
        names.put("s", old)
        names.put("copy", replace(await lines.get(0), text="copy"))

    state, _, names = await after_moves(move, "s")
    assert (state, names) == ([{"text": "new"}], {"s": signed("s"), "copy": {"text": "copy"}})


async def test_python_and_rust_read_each_others_rows(programs: Programs, tmp_path) -> None:
    def append_in_rust(text: str) -> str:
        peer = programs.rust("lines", str(tmp_path / "store"), text)
        line = peer.line("first")
        assert peer.wait() == 0
        return line.strip()

    assert append_in_rust("first") == "first"
    host = Host(store=tmp_path / "store")
    async with host.node:
        assert await host.run(append) == ["first", "python"]
    assert append_in_rust("last") == "first python last"
