"""stuck.py MODE: a node with a stuck actor and a 2 s shutdown deadline. Prints the address."""

import asyncio
import sys
import threading
import time

from shared import Text

import tellwire

node = tellwire.Node("Search")


def sleeps(text: Text) -> None:
    print("started", flush=True)
    time.sleep(600)


async def waits(text: Text) -> None:
    print("started", flush=True)
    await asyncio.sleep(600)


async def blocks(text: Text) -> None:
    sleeps(text)


async def delegates(text: Text) -> None:
    await asyncio.to_thread(sleeps, text)


def print_address() -> None:
    while repr(node) == "<Node Search>":
        time.sleep(0.01)
    print(node.address, flush=True)


def gathers(texts: list[Text]) -> None:
    print("too late", flush=True)


mode = sys.argv[1]
batch = {"batch": 1000, "gather": 600.0} if mode == "gathers" else {}
node.spawn("/user/stuck", globals()[mode], capacity=20, **batch)
threading.Thread(target=print_address, daemon=True).start()
node.run(deadline=2.0)
