"""Kinds in a file: their only host, and deploys that change an index function."""

import gc
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import tellwire


@tellwire.message("file_hosts.v1.Sum")
class Sum:
    value: int = 0


async def add(state: Sum, amount: Sum) -> int:
    state.value += amount.value
    return state.value


def bank(store: Path, seeds: list[str], **options: Any) -> tellwire.Node:
    node = tellwire.Node("Bank", seeds=seeds, preset="local")
    node.entities("account", store=store, **options)(add)
    return node


async def test_node_with_seeds_must_declare_itself_the_only_host(tmp_path: Path) -> None:
    async with tellwire.Node("Bank", preset="local") as seed:
        with pytest.raises(tellwire.Error, match="only_host=True"):
            async with bank(tmp_path / "undeclared", [seed.address]):
                pass
        async with bank(tmp_path / "declared", [seed.address], only_host=True) as node:
            assert await node.entity("account", "ada").ask(Sum(500), int, timeout=60) == 500


async def test_second_file_stays_refused_without_seeds(tmp_path: Path) -> None:
    async def deposit(node: tellwire.Node, amount: int) -> int:
        return await node.entity("account", "ada").ask(Sum(amount), int, timeout=60)

    async with bank(tmp_path / "first", []) as first:
        assert await deposit(first, 500) == 500
        async with tellwire.Node("Bank", seeds=[first.address], preset="local") as node:
            assert await deposit(node, 0) == 500
            with pytest.raises(tellwire.Error, match="tellwire store reclaim"):
                node.entities("account", store=tmp_path / "second", only_host=True)(add)
    # The traceback of the error keeps the file open.
    gc.collect()
    with pytest.raises(tellwire.Error, match="tellwire store reclaim"):
        async with bank(tmp_path / "second", []):
            pass
    async with bank(tmp_path / "first", []) as node:
        assert await deposit(node, 0) == 500


async def test_first_answer_after_a_changed_index_function_is_exact(tmp_path: Path) -> None:
    def host(tag: Callable[[Sum], str]) -> tellwire.Node:
        return bank(tmp_path / "store", [], readable=True, indexes={"tag": tag})

    async def keys(node: tellwire.Node, tag: str) -> list[str]:
        while True:
            try:
                found = node.find("account", Sum, index="tag", equals=tag, timeout=60)
                return [key async for key, _ in found]
            except tellwire.IndexBuilding:
                pass

    async with host(lambda _: "old") as node:
        await node.entity("account", "ada").ask(Sum(500), int, timeout=60)
        assert await keys(node, "old") == ["ada"]
    async with host(lambda _: "new") as node:
        assert await keys(node, "new") == ["ada"]
