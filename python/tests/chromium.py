"""A headless Chromium browser, controlled through a pipe with the DevTools protocol."""

from __future__ import annotations

import json
import os
import select
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from conftest import TIMEOUT


@contextmanager
def open_chromium(profile: Path) -> Iterator[Chromium]:
    """Run a browser, or skip the test if Chromium is not installed."""
    if shutil.which("chromium") is None:
        pytest.skip("Chromium is not installed")
    # The DevTools pipe uses file descriptors 3 and 4.
    command = ["sh", "-c", 'exec chromium "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', "sh"]
    command += ["--headless=new", "--no-sandbox", "--disable-gpu", "--no-first-run"]
    command += ["--disable-dev-shm-usage", "--disable-background-networking", "--no-proxy-server"]
    command += ["--remote-debugging-pipe", f"--user-data-dir={profile}", "about:blank"]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, start_new_session=True) as process:
        try:
            yield Chromium(process)
        finally:
            os.killpg(process.pid, signal.SIGKILL)


class Chromium:
    def __init__(self, process: subprocess.Popen) -> None:
        self._process, self._last_id, self._unread = process, 0, b""

    def open(self, url: str) -> Tab:
        target = self.call("Target.createTarget", {"url": url, "newWindow": True})
        session = self.call("Target.attachToTarget", {**target, "flatten": True})
        return Tab(self, target, session)

    def call(self, method: str, params: dict, **session: str) -> Any:
        """Send a command, and return its result. Each message is terminated by a zero byte."""
        self._last_id += 1
        command = {"id": self._last_id, "method": method, "params": params, **session}
        self._process.stdin.write(json.dumps(command).encode() + b"\0")
        self._process.stdin.flush()
        while (response := self._receive()).get("id") != self._last_id:
            pass
        assert "error" not in response, f"{method}: {response}"
        return response["result"]

    def _receive(self) -> dict:
        output = self._process.stdout.fileno()
        while b"\0" not in self._unread:
            assert select.select([output], [], [], TIMEOUT)[0], "the browser does not respond"
            chunk = os.read(output, 1 << 16)
            assert chunk, "the browser has exited"
            self._unread += chunk
        message, _, self._unread = self._unread.partition(b"\0")
        return json.loads(message)


class Tab:
    def __init__(self, browser: Chromium, target: dict, session: dict) -> None:
        self._browser, self._target, self._session = browser, target, session

    def evaluate(self, expression: str) -> Any:
        """Return the value of a JavaScript expression, or `None` if the expression throws."""
        params = {"expression": expression, "returnByValue": True}
        return self._browser.call("Runtime.evaluate", params, **self._session)["result"].get(
            "value"
        )

    def wait_until(self, expression: str, expected: object) -> None:
        """Wait until an expression has a value. Polling also works while the page is loading."""
        deadline = time.monotonic() + TIMEOUT
        while (value := self.evaluate(expression)) != expected:
            assert time.monotonic() < deadline, f"`{expression}` is {value!r}, not {expected!r}"
            time.sleep(0.005)

    def fill(self, element_id: str, text: str) -> None:
        """Enter text into a field."""
        field = f"document.getElementById({json.dumps(element_id)})"
        self.evaluate(f"{field}.value = {json.dumps(text)}")
        for event in ("input", "change"):
            self.evaluate(f"{field}.dispatchEvent(new Event('{event}'))")

    def close(self) -> None:
        self._browser.call("Target.closeTarget", self._target)
