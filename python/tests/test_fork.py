"""Forking a process that has a running node."""

import multiprocessing
import os
import signal
import threading
import time
from typing import Any

import pytest
from conftest import TIMEOUT, Programs
from programs.shared import Text, Vector

import tellwire

FORKED = "cannot use a node started before the fork; start nodes in the child"


def child(queue: Any, ref: tellwire.Ref) -> None:
    """Try to use the parent's node, then use a new node."""
    for send in (ref.tell, ref.ask_blocking):
        try:
            send(Text("x"))
        except RuntimeError as error:
            queue.put(str(error))
    with tellwire.Node("Search", client=True) as child_node:
        queue.put(child_node.resolve(ref.path).ask_blocking(Text("x"), Vector, timeout=20))


def test_forked_child_cannot_use_parent_node_but_can_start_its_own(rust: str) -> None:
    fork = multiprocessing.get_context("fork")
    with tellwire.Node("Search", client=True) as node:
        ref = node.resolve(f"{rust}/user/echo")
        for _ in range(5):
            queue = fork.Queue()
            process = fork.Process(target=child, args=(queue, ref))
            process.start()
            assert ref.ask_blocking(Text("x"), Vector, timeout=20) == Vector([1.0])
            seen = [queue.get(timeout=TIMEOUT) for _ in range(3)]
            assert seen == [FORKED, FORKED, Vector([1.0])]
            process.join(20)
            assert process.exitcode == 0


@pytest.mark.parametrize("mode", ["return", "loop"])
def test_children_forked_from_a_busy_parent_exit_cleanly(
    programs: Programs, rust: str, mode: str
) -> None:
    parent = programs.python("forking.py", mode, f"{rust}/user/echo")
    assert parent.wait() == 0, parent.seen
    assert parent.seen == ["20 children exited cleanly"]


def sleep(queue: Any, node: tellwire.Node) -> None:
    """Restart the inherited node in the child, and wait for a signal."""
    node.start_blocking()
    queue.put((node.address, signal.getsignal(signal.SIGTERM) == signal.SIG_DFL))
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        time.sleep(0.01)
        # Run the handler of a signal that has not interrupted the sleep. Python 3.15 does not do so
        # by itself in a process that a thread other than the main thread has forked.
        signal.pthread_sigmask(signal.SIG_BLOCK, [])


def test_forked_child_restarts_the_node_and_exits_on_a_signal() -> None:
    fork, codes = multiprocessing.get_context("fork"), []
    node = tellwire.Node("Search")

    def use_children() -> None:
        try:
            for signum in (signal.SIGTERM, signal.SIGINT):
                queue = fork.Queue()
                process = fork.Process(target=sleep, args=(queue, node))
                process.start()
                address, has_default_handler = queue.get(timeout=TIMEOUT)
                os.kill(process.pid or 0, signum)
                process.join(TIMEOUT)
                assert address != node.address
                assert has_default_handler
                codes.append(process.exitcode)
        finally:
            node.stop()

    def run_when_started() -> None:
        while "127.0.0.1" not in repr(node):
            time.sleep(0.01)
        use_children()

    threading.Thread(target=run_when_started, daemon=True).start()
    node.run()
    assert codes == [-signal.SIGTERM, 1]
