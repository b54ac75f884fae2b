"""A Python node of the mixed-version tests, which runs with either wheel.

The arguments are the name of the version, a database URL or `client`, and the seeds. The node
prints its address, and then answers each line of its input with a line of JSON.
"""

import asyncio
import json
import sys
from dataclasses import asdict, field
from typing import Any

import tellwire

KEYS = [f"key{number}" for number in range(16)]
TIMEOUT = 60.0
VERSION, STORE, *SEEDS = sys.argv[1:]


@tellwire.message("mixed.v1.Account")
class Account:
    """The labels that have reached the account by an ask, a task and a post."""

    paid: list[str] = field(default_factory=list)
    charged: list[str] = field(default_factory=list)
    received: list[str] = field(default_factory=list)


@tellwire.message("mixed.v1.Pay")
class Pay:
    label: str
    payee: str


@tellwire.message("mixed.v1.Charged")
class Charged:
    pass


@tellwire.message("mixed.v1.Received")
class Received:
    label: str


# The released version cannot prove the secret of its user.
node = tellwire.Node("Mixed", seeds=SEEDS, client=STORE == "client", allow_plaintext=True)


async def charge(pay: Pay) -> str:
    return pay.label


async def account(
    state: Account, message: Pay | Charged | Received, cx: tellwire.EntityContext
) -> str:
    if isinstance(message, Pay):
        state.paid.append(message.label)
        cx.start_task("charge", message, then=Charged())
        cx.post(node.entity("account", message.payee), Received(message.label))
    elif isinstance(message, Charged):
        state.charged.append(str(cx.outcome(str)))
    else:
        state.received.append(message.label)
    return VERSION


async def echo(message: Received) -> str:
    return f"{VERSION} {message.label}"


def answer(command: str, argument: str = "") -> object:
    accounts = [node.entity("account", key) for key in KEYS]
    if command == "pay":
        return [
            account.ask_once_blocking(argument, Pay(argument, payee), str, timeout=TIMEOUT)
            for account, payee in zip(accounts, KEYS[1:] + KEYS[:1], strict=True)
        ]
    if command == "read":
        states: list[Any] = [it.read_blocking(Account, timeout=TIMEOUT) for it in accounts]
        return [asdict(state) for state in states]
    if command == "find":
        found = node.find_blocking("account", Account, index="last", equals=argument)
        return [key for key, _ in found]
    actor = node.resolve(f"{argument}/user/echo")
    return actor.ask_blocking(Received(VERSION), str, timeout=TIMEOUT)


async def main() -> None:
    async with node:
        print(node.address, flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await asyncio.to_thread(answer, *line.split())), flush=True)


if STORE != "client":
    indexes = {"last": lambda state: state.paid[-1:]}
    node.entities("account", store=STORE, readable=True, indexes=indexes)(account)
    node.task("charge", store=STORE)(charge)
    node.actor("/user/echo")(echo)
asyncio.run(main())
