"""Notebook usage: cells run on an existing event loop, and may be rerun."""

import ast
import asyncio
import inspect
import sys
import types
from collections.abc import Iterator

import pytest
from conftest import Programs

import tellwire

MESSAGES = """
import tellwire

@tellwire.message("embed.v1.Text")
class Text:
    body: str

@tellwire.message("embed.v1.Vector")
class Vector:
    values: list[float]
"""
ACTOR = """
@node.actor("/user/cell")
async def cell(text: Text) -> Vector:
    return Vector([float(len(text.body)), {}])
"""


class Notebook:
    """Runs cells as IPython does, with top-level `await` and a persistent namespace."""

    def __init__(self) -> None:
        self.module = types.ModuleType("notebook")

    async def run(self, cell: str) -> None:
        """Run a cell."""
        code = compile(cell, "cell", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        ran = eval(code, vars(self.module))
        if inspect.isawaitable(ran):
            await ran


@pytest.fixture
def notebook(monkeypatch: pytest.MonkeyPatch) -> Iterator[Notebook]:
    # The cells declare shared messages again, which must not affect later tests.
    for table in ("_by_name", "_by_type", "_by_wire_name"):
        monkeypatch.setattr(tellwire._messages, table, dict(getattr(tellwire._messages, table)))
    notebook = Notebook()
    sys.modules["notebook"] = notebook.module
    yield notebook
    del sys.modules["notebook"]


def test_notebook_exchanges_messages_with_rust_after_cells_are_rerun(
    programs: Programs, rust: str, notebook: Notebook
) -> None:
    async def rust_asks_the_cell() -> str:
        path = notebook.module.node.resolve("/user/cell").path
        return await asyncio.to_thread(programs.rust("ask", path, "four").line)

    async def run() -> None:
        await notebook.run(MESSAGES)
        await notebook.run("node = tellwire.Node('Search')")
        with pytest.raises(RuntimeError, match=r"call `await node.start\(\)` instead"):
            await notebook.run("node.run()")
        await notebook.run(ACTOR.format(1))
        await notebook.run("await node.start()")
        ask = f"reply = await node.resolve('{rust}/user/echo').ask(Text('four'), Vector)"
        await notebook.run(ask)
        assert notebook.module.reply.values == [4.0]
        assert await rust_asks_the_cell() == "Ok(Vector { values: [4.0, 1.0] })"

        for cell in (MESSAGES, ACTOR.format(2), ask):
            await notebook.run(cell)
        assert notebook.module.reply == notebook.module.Vector([4.0])
        assert await rust_asks_the_cell() == "Ok(Vector { values: [4.0, 2.0] })"

        for cell in ("await node.shutdown()", "await node.start()", ask):
            await notebook.run(cell)
        assert await rust_asks_the_cell() == "Ok(Vector { values: [4.0, 2.0] })"
        await notebook.run("await node.shutdown()")

    asyncio.run(run())


def test_notebook_cell_can_use_blocking_ask(rust: str, notebook: Notebook) -> None:
    async def run() -> None:
        await notebook.run(MESSAGES)
        await notebook.run(f"""
with tellwire.Node("Search", client=True) as node:
    reply = node.resolve("{rust}/user/echo").ask_blocking(Text("four"), Vector)
""")
        assert notebook.module.reply.values == [4.0]

    asyncio.run(run())


def test_only_reply_types_can_be_declared_after_startup(notebook: Notebook) -> None:
    async def run() -> None:
        await notebook.run(MESSAGES)
        await notebook.run("node = tellwire.Node('Search')\nawait node.start()")
        later = "\n@tellwire.message('test.v1.{0}')\nclass {0}:\n    field: int\n"
        with pytest.raises(tellwire.MessageError, match="declare messages before the node starts"):
            await notebook.run(
                later.format("Later")
                + "@node.actor('/user/later')\nasync def later(message: Later) -> None: ..."
            )
        await notebook.run(
            later.format("Found")
            + "@node.actor('/user/find')\nasync def find(text: Text) -> Found: return Found(5)\n"
            + "found = await node.resolve('/user/find').ask(Text('x'), Found)"
        )
        assert notebook.module.found.field == 5
        await notebook.run("await node.shutdown()")

    asyncio.run(run())
