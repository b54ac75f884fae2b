"""member.py SEEDS...: a cluster member whose actor takes a millisecond per message.

The program prints the node's address at startup, and the number of handled texts at exit.
"""

import asyncio
import sys
import threading

from shared import Text, Vector

import tellwire

node = tellwire.Node("Search", seeds=sys.argv[1:])
handled = 0


@node.actor("/user/embed", group="embedders")
async def embed(text: Text) -> Vector:
    global handled
    await asyncio.sleep(0.001)
    handled += 1
    if text.body == "spin":
        while True:
            pass
    return Vector([float(len(text.body))])


def print_address() -> None:
    while True:
        try:
            print(node.address, flush=True)
        except RuntimeError:
            continue
        return


threading.Thread(target=print_address, daemon=True).start()
node.run()
print(f"handled {handled}", flush=True)
