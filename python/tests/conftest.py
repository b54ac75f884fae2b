"""Shared fixtures: Python and Rust subprocesses that are killed when the test ends."""

from __future__ import annotations

import asyncio
import atexit
import contextlib
import inspect
import os
import queue
import random
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

HERE = Path(__file__).parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parent.parent / "target" / "python"))
TIMEOUT = 60.0
"""The time, in seconds, after which a test stops waiting and fails."""
PORTS = range(26_000, 32_000)
"""The ports to reserve. They are below the ephemeral range, so the system never assigns them."""

_port_locks = contextlib.ExitStack()
atexit.register(_port_locks.close)

# If a script starts the tests with `&`, SIGINT is ignored, and subprocesses would inherit the
# setting. Restore the default handler.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an `async def` test on a new event loop, with a timeout."""
    test = pyfuncitem.obj
    if not inspect.iscoroutinefunction(test):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(test).parameters}
    asyncio.run(asyncio.wait_for(test(**arguments), 2 * TIMEOUT))
    return True


def reserve_ports(count: int) -> int:
    """Reserve `count` consecutive ports until this process exits, and return the first.

    Test processes exclude each other with a lock per port, which is a UDP socket on a second port.
    The Rust tests use the same locks; see `src/testkit/ports.rs`.
    """
    for _ in range(100):
        first = random.randrange(PORTS.start, PORTS.stop - count)
        with contextlib.ExitStack() as locks, contextlib.suppress(OSError):
            for port in range(first, first + count):
                lock = locks.enter_context(socket.socket(type=socket.SOCK_DGRAM))
                lock.bind(("127.0.0.1", port - len(PORTS)))
                # Other programs do not take the lock, so check that the port can be bound.
                with socket.socket() as probe:
                    probe.bind(("127.0.0.1", port))
            _port_locks.push(locks.pop_all())
            return first
    raise AssertionError("no free ports found")


class Program:
    """A subprocess whose output can be read line by line, with a timeout."""

    def __init__(self, *command: str | Path, **env: str) -> None:
        self.process = subprocess.Popen(
            [str(argument) for argument in command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            # Create a process group as a shell does, so that a test can simulate Ctrl-C.
            start_new_session=True,
            # This directory has no `tellwire` folder, so the installed package is imported.
            cwd=HERE,
            env={**os.environ, "PYTHONUNBUFFERED": "1", "PYTHONPATH": str(HERE), **env},
        )
        self.seen: list[str] = []
        self._lines: queue.Queue[str | None] = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            self._lines.put(line.rstrip("\n"))
        self._lines.put(None)

    def line(self, text: str = "", timeout: float = TIMEOUT) -> str:
        """Return the next output line that contains `text`, and fail if no such line arrives."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                line = self._lines.get(timeout=max(0.0, deadline - time.monotonic()))
            except queue.Empty:
                raise AssertionError(
                    f"timed out waiting for {text!r}; output: {self.seen}"
                ) from None
            assert line is not None, (
                f"process exited without printing {text!r}; output: {self.seen}"
            )
            self.seen.append(line)
            if text in line:
                return line

    def poll(self, text: str) -> str | None:
        """Return the next output line that contains `text`, if such a line has already arrived."""
        while not self._lines.empty():
            if (line := self._lines.get()) is None:
                self._lines.put(None)
                return None
            self.seen.append(line)
            if text in line:
                return line
        return None

    def wait(self, timeout: float = TIMEOUT) -> int:
        """Wait for the process to exit, collect the remaining output, and return the exit code."""
        code = self.process.wait(timeout)
        while (line := self._lines.get(timeout=TIMEOUT)) is not None:
            self.seen.append(line)
        return code

    def kill(self) -> None:
        """Kill the process with SIGKILL."""
        self.process.kill()
        self.process.wait()


class Programs:
    """Starts subprocesses, and tracks them for cleanup."""

    def __init__(self) -> None:
        self.all: list[Program] = []

    def rust(self, *arguments: str, **env: str) -> Program:
        """Start the Rust program `peer`."""
        return self.run(TARGET / "debug" / "peer", *arguments, **env)

    def python(self, name: str, *arguments: str, **env: str) -> Program:
        """Start a script from `tests/programs`."""
        return self.file(HERE / "programs" / name, *arguments, **env)

    def file(self, path: Path, *arguments: str, **env: str) -> Program:
        """Start the Python script at `path`."""
        return self.run(sys.executable, path, *arguments, **env)

    def tellwire(self, *arguments: str, **env: str) -> Program:
        """Start `python -m tellwire`."""
        return self.run(sys.executable, "-m", "tellwire", *arguments, **env)

    def run(self, *command: str | Path, **env: str) -> Program:
        """Start an arbitrary command."""
        program = Program(*command, **env)
        self.all.append(program)
        return program


@pytest.fixture
def programs() -> Iterator[Programs]:
    """Provide a `Programs` whose subprocesses are killed after the test."""
    programs = Programs()
    yield programs
    for program in programs.all:
        program.kill()


@pytest.fixture(scope="module")
def rust() -> Iterator[str]:
    """Provide the address of a Rust node shared by all tests in a module."""
    program = Program(TARGET / "debug" / "peer", "serve")
    yield program.line("tcp://")
    program.kill()


class Postgres:
    """A PostgreSQL server that listens on a Unix socket in its data directory."""

    def __init__(self, binaries: Path, folder: str) -> None:
        self._binaries, self._folder = binaries, folder
        # PostgreSQL refuses to run as root.
        self._user = "nobody" if os.getuid() == 0 else None
        if self._user:
            shutil.chown(folder, self._user)
        self.url = f"host={folder} user=test dbname=postgres"
        self._run("initdb", "--no-sync", "-A", "trust", "-U", "test")

    def start(self) -> None:
        self._run("pg_ctl", "start", "-l", "log", "-o", f"-F -k {self._folder} -h ''")

    def crash(self) -> None:
        """Stop the server without a checkpoint, if it is running."""
        if Path(self._folder, "postmaster.pid").exists():
            self._run("pg_ctl", "stop", "-m", "immediate")

    def query(self, sql: str) -> str:
        """Run a statement, and return its output."""
        command = [self._binaries / "psql", "-XAt", "-c", sql, self.url]
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()

    def _run(self, name: str, *arguments: str) -> None:
        command = [self._binaries / name, "-D", self._folder, *arguments]
        subprocess.run(command, user=self._user, cwd=self._folder, check=True, capture_output=True)


@pytest.fixture
def postgres() -> Iterator[Postgres]:
    """Provide a PostgreSQL server that runs for the duration of the test."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb")) or [shutil.which("initdb")]
    if found[-1] is None:
        pytest.skip("PostgreSQL is not installed")
    with tempfile.TemporaryDirectory() as folder:
        server = Postgres(Path(found[-1]).parent, folder)
        server.start()
        yield server
        server.crash()
