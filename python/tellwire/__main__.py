"""Run a node, verify its stored data, or list the message types that a module declares."""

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

from tellwire._errors import Error
from tellwire._messages import declared
from tellwire._node import Node
from tellwire._shutdown import DUPLICATE_SIGNAL_WINDOW


def main() -> int:
    """Run the command given in `sys.argv`, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tellwire", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    run = commands.add_parser("run", help="run a module's node until SIGTERM or Ctrl-C")
    run.add_argument("node", metavar="MODULE:NODE")
    run.add_argument(
        "--processes", type=int, default=1, help="number of processes, typically one per CPU core"
    )
    messages = commands.add_parser("messages", help="list the message types that a module declares")
    messages.add_argument("module", metavar="MODULE")
    verify = commands.add_parser("verify", help="check that a node can load all its stored data")
    verify.add_argument("node", metavar="MODULE:NODE")
    options = parser.parse_args()
    sys.path.insert(0, "")
    if options.command == "verify":
        return _verify(_import_node(options.node))
    if options.command == "messages":
        _import(options.module)
        for kind in sorted(declared()):
            schema = "-" if kind.schema is None else f"{kind.schema:016x}"
            print(kind.name, ",".join(fmt.codec for fmt in kind.formats), schema)
        return 0
    if options.processes < 1:
        run.error("--processes must be at least 1")
    if options.processes > 1:
        return _run_all(options.node, options.processes)
    return _run_one(options.node)


def _import(name: str) -> ModuleType:
    """Import a module by module name or relative file path, and exit if the module is missing."""
    name = name.removesuffix(".py").replace("/", ".")
    try:
        return importlib.import_module(name)
    except ModuleNotFoundError as error:
        if error.name is None or not f"{name}.".startswith(f"{error.name}."):
            raise
        sys.exit(f"module `{error.name}` not found in {Path.cwd()} or in the installed packages")


def _import_node(name: str) -> Node:
    """Return the node named by `MODULE:NODE`, and exit if there is none."""
    module, _, attribute = name.partition(":")
    node = getattr(_import(module), attribute or "node", None)
    if not isinstance(node, Node):
        print(
            f"{name} is not a tellwire.Node; expected MODULE:NODE, such as `embed:node`",
            file=sys.stderr,
        )
        sys.exit(2)
    return node


def _verify(node: Node) -> int:
    """Print a report for each kind, and return the exit code."""
    try:
        reports = node.verify()
    except Error as error:
        print(error, file=sys.stderr)
        return 2
    print("\n".join(map(str, reports)) or "the node hosts no kind with a store")
    return int(any(report.failed for report in reports))


def _run_one(name: str) -> int:
    """Run the node named by `MODULE:NODE` in this process, and return the exit code."""
    node = _import_node(name)
    index = os.environ.get(_INDEX_VARIABLE)
    if index is not None:
        node._offset_ports(int(index))
        threading.Thread(target=_stop_when_parent_exits, args=(node,), daemon=True).start()
    node.run()
    return 0


def _stop_when_parent_exits(node: Node) -> None:
    """Shut the node down when the parent process exits or closes this process's standard input."""
    # The parent never writes to the pipe, so the read returns only at end of file. Avoid
    # `sys.stdin`, because a blocked read would prevent Python from closing the stream at exit.
    os.read(0, 1)
    node._request_shutdown()


def _run_all(name: str, count: int) -> int:
    """Run the node in `count` new processes, and stop all processes when any process exits.

    Return 0 if every process exited with code 0, and 1 otherwise.
    """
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
            cause = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
            print(f"process {pid} {cause}; stopping all processes", file=sys.stderr)
        for process in processes:
            # Request the shutdown by closing the pipe instead of sending a signal. Ctrl-C and
            # systemd already signal the children, and a second signal would force an exit.
            if first_signal_at is not None and process.stdin:
                process.stdin.close()
        time.sleep(_POLL_INTERVAL)
    return int(any(codes))


_INDEX_VARIABLE = "TELLWIRE_PROCESS"
"""The environment variable that holds the index of a process started by `--processes`."""
_POLL_INTERVAL = 0.1
"""The interval, in seconds, at which the parent checks for exited children."""

if __name__ == "__main__":
    sys.exit(main())
