"""A host of entities whose turns print a line after each `await`. The arguments are the seeds."""

import asyncio
import sys

import tellwire


@tellwire.message("tick.v1.Ticks")
class Ticks:
    count: int = 0


async def tick(state: Ticks, ticks: Ticks, cx: tellwire.EntityContext) -> str:
    try:
        for _ in range(ticks.count):
            await asyncio.sleep(0.5)
            print("tick")
    except asyncio.CancelledError:
        print("cancelled")
        raise
    return f"{cx.node.address} {cx.number}"


if __name__ == "__main__":
    node = tellwire.Node("Shop", seeds=sys.argv[1:], preset="local")
    node.entities("ticker")(tick)
    node.on_start(lambda: print(node.address))
    node.run()
