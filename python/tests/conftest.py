"""What the tests share: programs of both languages, which end with the test."""

from __future__ import annotations

import os
import queue
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

HERE = Path(__file__).parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parent.parent / "target" / "python"))
TIMEOUT = 60.0
"""Seconds after which something will never happen."""

# A script that starts the tests with `&` has them ignore ctrl-c, and programs would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


class Program:
    """A process whose lines can be waited for."""

    def __init__(self, *command: str | Path, **env: str) -> None:
        self.process = subprocess.Popen(
            [str(argument) for argument in command],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            # As a shell does it, so that a test can press ctrl-c.
            start_new_session=True,
            # Where no folder is called `tellwire`: the installed package is tested.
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
        """Return the next line that has this text."""
        deadline = time.monotonic() + timeout
        while True:
            try:
                line = self._lines.get(timeout=max(0.0, deadline - time.monotonic()))
            except queue.Empty:
                raise AssertionError(f"no line with {text!r} but {self.seen}") from None
            assert line is not None, f"it has ended without {text!r}: {self.seen}"
            self.seen.append(line)
            if text in line:
                return line

    def wait(self, timeout: float = TIMEOUT) -> int:
        """Wait for the end, and return the code."""
        code = self.process.wait(timeout)
        while (line := self._lines.get(timeout=TIMEOUT)) is not None:
            self.seen.append(line)
        return code

    def kill(self) -> None:
        """End it without a word."""
        self.process.kill()
        self.process.wait()


class Programs:
    """Starts programs."""

    def __init__(self) -> None:
        self.all: list[Program] = []

    def rust(self, *arguments: str, **env: str) -> Program:
        """Start the Rust program `peer`."""
        return self.run(TARGET / "debug" / "peer", *arguments, **env)

    def python(self, name: str, *arguments: str, **env: str) -> Program:
        """Start a program of `tests/programs`."""
        return self.file(HERE / "programs" / name, *arguments, **env)

    def file(self, path: Path, *arguments: str, **env: str) -> Program:
        """Start a program in Python."""
        return self.run(sys.executable, path, *arguments, **env)

    def tellwire(self, *arguments: str, **env: str) -> Program:
        """Start `python -m tellwire`."""
        return self.run(sys.executable, "-m", "tellwire", *arguments, **env)

    def run(self, *command: str | Path, **env: str) -> Program:
        """Start any program."""
        program = Program(*command, **env)
        self.all.append(program)
        return program


@pytest.fixture
def programs() -> Iterator[Programs]:
    """Give programs that end with the test."""
    programs = Programs()
    yield programs
    for program in programs.all:
        program.kill()


@pytest.fixture(scope="module")
def rust() -> Iterator[str]:
    """Give the address of a Rust node that all tests of a file ask."""
    program = Program(TARGET / "debug" / "peer", "serve")
    yield program.line("tcp://")
    program.kill()
