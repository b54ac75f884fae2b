"""asking.py PATH: asks an actor that never replies, until interrupted by Ctrl-C."""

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
        # The signal may arrive before the ask starts, so the latency is measured separately below.
        print("asking", flush=True)
        ref.ask_blocking(Text("x"), timeout=60)
    except KeyboardInterrupt:
        print("interrupted after ctrl-c: ok", flush=True)
    # Measure the latency of the interrupt, using only this process's clock.
    signalled_at: list[float] = []

    def interrupt() -> None:
        signalled_at.append(time.monotonic())
        os.kill(os.getpid(), signal.SIGINT)

    threading.Timer(0.2, interrupt).start()
    try:
        ref.ask_blocking(Text("x"), timeout=60)
    except KeyboardInterrupt:
        assert time.monotonic() - signalled_at[0] < 2
