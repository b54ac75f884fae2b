"""forking.py MODE PATH: forks during tells and asks, then checks that the node still works.

In the mode `return`, the children exit normally. In the mode `loop`, the children are forked inside
a coroutine and exit immediately with `os._exit`.
"""

import asyncio
import contextlib
import os
import sys
import threading
import warnings

from shared import Text, Vector

import tellwire

mode, path = sys.argv[1:]
# Python 3.12 and later warn of each fork in a process with threads.
warnings.filterwarnings("ignore", "This process .* is multi-threaded", DeprecationWarning)


def is_refused(ref: tellwire.Ref) -> bool:
    """Return whether using the parent's node in a child raises the expected error."""
    try:
        ref.tell(Text("x"))
    except RuntimeError as error:
        return "start nodes in the child" in str(error)
    return False


def wait_for(children: list[int]) -> None:
    codes = [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
    assert codes == [0] * 20, codes
    print("20 children exited cleanly", flush=True)


def fork_and_return() -> None:
    with tellwire.Node("Search", client=True) as node:
        ref = node.resolve(path)

        def ask() -> None:
            # The loop ends with an error when the node shuts down.
            with contextlib.suppress(tellwire.Error):
                while True:
                    ref.ask_blocking(Text("x"), Vector, timeout=30)

        for _ in range(4):
            threading.Thread(target=ask, daemon=True).start()
        children = []
        for _ in range(20):
            if (child := os.fork()) == 0:
                sys.exit(not is_refused(ref))
            children.append(child)
        wait_for(children)
        assert ref.ask_blocking(Text("x"), Vector, timeout=30) == Vector([1.0])


async def fork_in_a_coroutine() -> None:
    node = tellwire.Node("Search")

    @node.actor("/user/flooded")
    async def flooded(text: Text) -> None: ...

    async with node:
        local, remote = node.resolve("/user/flooded"), node.resolve(path)

        async def flood() -> None:
            while True:
                await local.send(Text("x" * 100))

        tasks = [asyncio.ensure_future(flood()) for _ in range(4)]
        children = []
        for _ in range(20):
            await local.ask(Text("x"), timeout=30)
            if (child := os.fork()) == 0:
                os._exit(not is_refused(remote))
            children.append(child)
        await asyncio.to_thread(wait_for, children)
        assert await remote.ask(Text("x"), Vector, timeout=30) == Vector([1.0])
        for task in tasks:
            task.cancel()


fork_and_return() if mode == "return" else asyncio.run(fork_in_a_coroutine())
