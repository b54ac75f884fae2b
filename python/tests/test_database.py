"""Nodes that have only the URL of their database."""

import contextlib
import os
import signal
import sys
import time
from pathlib import Path

import httpx
import pytest
from conftest import HERE, TIMEOUT, Postgres, Programs, reserve_ports

import tellwire
from tellwire.testing import isolated


@tellwire.message("database.v1.Sum")
class Sum:
    value: int = 0


def shop(url: str | None, store: str | None = None, env: str | None = None) -> tellwire.Node:
    node = tellwire.Node("Shop", database=url, env=env)

    async def add(state: Sum, amount: Sum) -> int:
        state.value += amount.value
        return state.value

    node.entities("stored", store=store)(add)
    node.entities("volatile", store=False)(add)
    return node


async def add(node: tellwire.Node, kind: str) -> int:
    return await node.entity(kind, "a").ask(Sum(1), int, timeout=TIMEOUT)


async def test_kinds_use_the_file_of_their_node_by_default(tmp_path: Path) -> None:
    node = shop(f"file:{tmp_path}/shop.db")
    for runs in (1, 2):
        async with node:
            assert (await add(node, "stored"), await add(node, "volatile")) == (runs, 1)
    assert [report.decoded for report in node.verify()] == [1]


async def test_store_and_database_name_the_same_file(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    url = "file:my%20shop.db"
    nodes = [shop(None, "my shop.db"), shop(None, url), shop(url), shop(url, url)]
    for runs, node in enumerate(nodes, start=1):
        async with node:
            assert await add(node, "stored") == runs


async def test_store_keeps_a_file_that_is_named_like_a_url(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for runs, store in enumerate(["./file:shop.db", "file:shop.db"], start=1):
        async with shop(None, store) as node:
            assert await add(node, "stored") == runs


@pytest.mark.parametrize("option", ["database", "store"])
async def test_url_that_matches_two_files_is_refused(
    option: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for path in ("my shop.db", "my%20shop.db"):
        async with shop(None, path):
            pass
    url = "file:my%20shop.db"
    with pytest.raises(tellwire.StartError, match="my shop"):
        async with shop(url) if option == "database" else shop(None, url):
            pass


@pytest.mark.parametrize("url", [None, "file:shop.db"])
@pytest.mark.parametrize("variable", ["file:production.db", ' "file:production.db"\r'])
async def test_variable_overrides_the_database(
    url: str | None, variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHOP_DATABASE", variable)
    for runs, node in enumerate([shop(url, env="SHOP"), shop("file:production.db")], start=1):
        async with node:
            assert await add(node, "stored") == runs
    assert not (tmp_path / "shop.db").exists()


@pytest.mark.parametrize("variable", ["", '""'])
async def test_empty_variable_keeps_the_database(
    variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOP_DATABASE", variable)
    async with shop(f"file:{tmp_path}/shop.db", env="SHOP") as node:
        assert await add(node, "stored") == 1
    assert (tmp_path / "shop.db").exists()


async def test_variable_that_is_set_after_the_node_is_created_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = shop(None, ":memory:", env="SHOP")
    monkeypatch.setenv("SHOP_DATABASE", f"file:{tmp_path}/shop.db")
    with pytest.raises(tellwire.StartError, match="set SHOP_DATABASE before"):
        await node.start()


async def test_client_reaches_a_host_with_only_the_url(postgres: Postgres) -> None:
    async with shop(postgres.url) as host:
        async with tellwire.Node("Shop", client=True, database=postgres.url) as client:
            assert (await add(client, "stored"), await add(host, "stored")) == (1, 2)
        assert host.address.startswith("tls://")


async def test_isolated_node_does_not_open_its_database() -> None:
    async with isolated(shop("postgres://nobody@127.0.0.1:1/none")) as node:
        assert await add(node, "stored") == 1


async def test_bare_path_is_refused() -> None:
    with pytest.raises(tellwire.StartError, match="file:PATH"):
        await shop("shop.db").start()


def test_three_uvicorn_workers_form_one_cluster(
    postgres: Postgres, programs: Programs, request: pytest.FixtureRequest
) -> None:
    port = reserve_ports(1)
    command = (sys.executable, "-m", "uvicorn", "database_app:app", "--workers", "3", "--port")
    env = {"PYTHONPATH": str(HERE / "programs"), "DATABASE_URL": postgres.url}
    web = programs.run(*command, str(port), **env)

    def kill_workers() -> None:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(web.process.pid, signal.SIGKILL)

    request.addfinalizer(kill_workers)
    for _ in range(3):
        web.line("Application startup complete")

    def call(method: str, path: str) -> httpx.Response:
        url = f"http://127.0.0.1:{port}{path}"
        return httpx.request(method, url, timeout=TIMEOUT, trust_env=False).raise_for_status()

    deadline = time.monotonic() + TIMEOUT
    while len(call("GET", "/members").json()) < 3:
        assert time.monotonic() < deadline
        time.sleep(0.1)
    assert [call("POST", "/count").json() for _ in range(20)] == list(range(1, 21))
