"""Typed handles, the declarations of handlers, and edits by clients."""

import asyncio
import functools
import inspect

import pytest
from typing_extensions import TypeAliasType

import tellwire
from tellwire import Ok, Result, testing


@tellwire.message("handles.v1.Account")
class Account:
    cents: int = 0


@tellwire.message("handles.v0.Account")
class OldAccount:
    euros: int = 0


@tellwire.message("handles.v1.Pay")
class Pay:
    cents: int


@tellwire.message("handles.v1.Paid")
class Paid:
    pass


Command = TypeAliasType("Command", Pay | Paid)
ACCOUNT = tellwire.EntityType[Account, Pay, Result[list[int], str]]("account")


async def deposit(state: Account, message: Pay) -> Result[list[int], str]:
    state.cents += message.cents
    return Ok([state.cents])


async def test_decorated_functions_are_handles_and_stay_callable() -> None:
    node, clock = tellwire.Node("Handles"), testing.Clock()

    @node.task("double", store=":memory:")
    def double(pay: Pay) -> list[int]:
        return [2 * pay.cents]

    @node.entities("account", store=":memory:", readable=True)
    async def account(state: Account, message: Command, cx: tellwire.EntityContext) -> None:
        if isinstance(message, Pay):
            cx.start_task(double, message, then=Paid())
        else:
            (state.cents,) = cx.outcome(double)

    first, second = (
        node.entities("first", store=False)(deposit),
        node.entities("second", store=False)(deposit),
    )
    assert (first.kind, second.kind, double(Pay(2))) == ("first", "second", [4])
    assert inspect.iscoroutinefunction(first)
    async with testing.isolated(node, clock=clock):
        assert await node.entity(first, "ada").ask(Pay(1), timeout=60) == Ok([1])
        await node.entity(account, "ada").ask(Pay(3), timeout=60)
        await clock.advance()
        assert await node.entity(account, "ada").read() == Account(6)
        assert (await node.find_page(account, Account)).entries == [("ada", Account(6))]
        with pytest.raises(TypeError, match="`double` is a kind of tasks"):
            node.entity(double, "ada")
        with pytest.raises(TypeError, match="pass the class of the state"):
            await node.entity("account", "ada").read()


def test_handler_must_match_its_handle() -> None:
    node = tellwire.Node("Handles")
    for handle in (tellwire.EntityType[Paid, Pay, None], tellwire.EntityType[Account, Paid, None]):
        with pytest.raises(tellwire.MessageError, match="does not match the handle"):
            node.entities(handle("account"), store=False)(deposit)


async def test_partial_is_a_handler() -> None:
    async def add(fee: int, state: Account, pay: Pay, *, factor: int) -> int:
        return factor * pay.cents + fee

    async with testing.cluster(1) as (node,):
        fees = node.entities("fees", store=False)(functools.partial(add, 1, factor=10))
        assert await node.entity(fees, "ada").ask(Pay(2), timeout=60) == 21


@pytest.mark.parametrize(
    ("first_types", "second_types", "winner"),
    [
        (Pay, Pay | Paid, "first"),
        (Pay | Paid, Pay, "second"),
        (Pay, Pay, None),
        (Pay | Paid, Pay | Account, None),
    ],
)
async def test_most_specific_handler_wins_and_any_other_overlap_is_refused(
    first_types, second_types, winner
) -> None:
    class Overlapping:
        @tellwire.on
        async def second(self, _: second_types) -> str:
            return "second"

        @tellwire.on
        async def first(self, _: first_types) -> str:
            return "first"

        former_name = first

    async with testing.cluster(1) as (node,):
        if winner is None:
            with pytest.raises(tellwire.MessageError, match="several handlers"):
                node.spawn("/user/both", Overlapping())
            return
        node.spawn("/user/both", Overlapping())
        assert await node.resolve(f"{node.address}/user/both").ask(Pay(1), timeout=60) == winner


async def test_client_edits_only_an_editable_kind() -> None:
    def add_million(state: Account) -> None:
        state.cents += 1_000_000

    async with testing.cluster(1) as (node,), testing.client(node) as client:
        node.entities(ACCOUNT, store=":memory:", editable=True)(deposit)
        private = node.entities("private", store=":memory:", readable=True)(deposit)
        ada = client.entity(ACCOUNT, "ada")
        await ada.ask(Pay(1), timeout=60)
        deposits = [ada.ask(Pay(1), timeout=60) for _ in range(50)]
        await asyncio.gather(*deposits[:25], ada.update(add_million), *deposits[25:])
        assert await ada.read() == Account(1_000_051)
        with pytest.raises(TypeError, match="in place"):
            await ada.update(lambda _: Account())
        await ada.purge()
        with pytest.raises(tellwire.Error, match="no stored state"):
            await ada.update(add_million)

        bob = client.entity(private, "bob")
        await bob.ask(Pay(1), timeout=60)
        for edit in (bob.update(add_million), bob.purge(), bob.erase()):
            with pytest.raises(tellwire.Error, match="pass `store` and `editable=True`"):
                await edit
        await node.entity(private, "bob").update(add_million)
        assert await bob.read() == Account(1_000_001)


async def test_handle_returns_a_refusal_of_another_type() -> None:
    def refuse(_: Account, pay: Pay) -> int:
        raise tellwire.Refuse("closed")

    async with testing.cluster(1) as (node,):
        ada = node.entity(node.entities("closed", store=":memory:")(refuse), "ada")
        assert await ada.ask(Pay(1), timeout=60) == await ada.ask_once("id", Pay(1)) == "closed"
        with pytest.raises(tellwire.UnexpectedReply):
            await ada.ask(Pay(1), int)


async def test_host_upgrades_a_state_before_its_update(tmp_path) -> None:
    async def old(state: OldAccount, pay: Pay) -> None:
        state.euros += pay.cents

    def upgrade(state: OldAccount) -> Account:
        return Account(100 * state.euros)

    async with testing.cluster(1) as (node,):
        await node.entity(node.entities("account", store=tmp_path / "store")(old), "ada").ask(
            Pay(2), timeout=60
        )
    async with testing.cluster(1) as (node,), testing.client(node) as client:
        node.entities(ACCOUNT, store=tmp_path / "store", editable=True, upgrades=[upgrade])(deposit)
        with pytest.raises(tellwire.MessageError, match="pass that class to `update`"):
            await client.entity(ACCOUNT, "ada").update(lambda _: None)
        await node.entity(ACCOUNT, "ada").update(
            lambda state: setattr(state, "cents", state.cents + 1)
        )
        assert await client.entity(ACCOUNT, "ada").read() == Account(201)
