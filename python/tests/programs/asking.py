"""asking.py PATH: asks an actor that never answers, until ctrl-c."""

import os
import signal
import sys
import threading
import time

from shared import Text

import tellwire

with tellwire.Node("Search", client=True) as node:
    ref = node.resolve(sys.argv[1])
    try:
        # Ctrl-c may come before the ask: what that takes is measured below.
        print("asking", flush=True)
        ref.ask_blocking(Text("x"), timeout=60)
    except KeyboardInterrupt:
        print("interrupted after ctrl-c: ok", flush=True)
    # How long it takes, by the clock of this program alone.
    signalled_at: list[float] = []

    def interrupt() -> None:
        signalled_at.append(time.monotonic())
        os.kill(os.getpid(), signal.SIGINT)

    threading.Timer(0.2, interrupt).start()
    try:
        ref.ask_blocking(Text("x"), timeout=60)
    except KeyboardInterrupt:
        assert time.monotonic() - signalled_at[0] < 2
