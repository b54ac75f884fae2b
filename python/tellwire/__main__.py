"""The command line: `python -m tellwire run MODULE:NODE`, and `messages MODULE`."""

from __future__ import annotations

import argparse
import importlib
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import FrameType, ModuleType

from tellwire._messages import declared
from tellwire._node import Node
from tellwire._shutdown import DUPLICATE_SIGNAL_WINDOW


def main() -> int:
    """Do what the arguments say; return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tellwire", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    run = commands.add_parser("run", help="run the node of a module, until SIGTERM or ctrl-c")
    run.add_argument("node", metavar="MODULE:NODE")
    run.add_argument("--processes", type=int, default=1, help="one for each core that is to work")
    messages = commands.add_parser("messages", help="print the messages that a module declares")
    messages.add_argument("module", metavar="MODULE")
    options = parser.parse_args()
    sys.path.insert(0, "")
    if options.command == "messages":
        _import(options.module)
        for kind in sorted(declared()):
            schema = "-" if kind.schema is None else f"{kind.schema:016x}"
            print(kind.name, ",".join(fmt.codec for fmt in kind.formats), schema)
        return 0
    if options.processes < 1:
        run.error("--processes takes 1 or more")
    if options.processes > 1:
        return _run_all(options.node, options.processes)
    return _run_one(options.node)


def _import(name: str) -> ModuleType:
    """Import a module, which may be named as the file that it is."""
    name = name.removesuffix(".py").replace("/", ".")
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{name}.".startswith(f"{error.name}."):
            raise
        sys.exit(f"there is no module `{error.name}` in {Path.cwd()}, nor installed")


def _run_one(name: str) -> int:
    module, _, attribute = name.partition(":")
    node = getattr(_import(module), attribute or "node", None)
    if not isinstance(node, Node):
        print(f"{name} is no node: name one as in `embed:node`", file=sys.stderr)
        return 2
    index = os.environ.get(_INDEX_VARIABLE)
    if index is not None:
        node._offset_ports(int(index))
        threading.Thread(target=_stop_when_parent_exits, args=(node,), daemon=True).start()
    node.run()
    return 0


def _stop_when_parent_exits(node: Node) -> None:
    # The parent never writes: its end is the end of the file. Not by `sys.stdin`, which Python
    # wants to close when it ends.
    os.read(0, 1)
    node._request_shutdown()


def _run_all(name: str, count: int) -> int:
    """Run processes that are started anew, until one has ended; then all do."""
    command = [sys.executable, "-m", "tellwire", "run", name]
    processes: list[subprocess.Popen[bytes]] = []
    parent_pid, first_signal_at = os.getpid(), None

    def handle_signal(signum: int, _: FrameType | None = None) -> None:
        nonlocal first_signal_at
        if os.getpid() != parent_pid:
            return
        if first_signal_at is None:
            first_signal_at = time.monotonic()
        elif time.monotonic() - first_signal_at > DUPLICATE_SIGNAL_WINDOW:
            for process in processes:
                process.send_signal(signum)

    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, handle_signal)
    for index in range(count):
        variables = {**os.environ, _INDEX_VARIABLE: str(index)}
        processes.append(subprocess.Popen(command, stdin=subprocess.PIPE, env=variables))
    while None in (codes := [process.poll() for process in processes]):
        exited = [
            (process.pid, process.returncode)
            for process in processes
            if process.returncode is not None
        ]
        if exited and first_signal_at is None:
            handle_signal(signal.SIGTERM)
            pid, code = exited[0]
            cause = f"by the signal {-code}" if code < 0 else f"with the code {code}"
            print(f"the process {pid} has ended {cause}, and so all do", file=sys.stderr)
        for process in processes:
            # No signal: ctrl-c and systemd send them one too, and a second is urgent.
            if first_signal_at is not None and process.stdin:
                process.stdin.close()
        time.sleep(_POLL_INTERVAL)
    return int(any(codes))


_INDEX_VARIABLE = "TELLWIRE_PROCESS"
"""The variable that numbers the processes of one command."""
_POLL_INTERVAL = 0.1

if __name__ == "__main__":
    sys.exit(main())
