"""follower.py PORT FILE: writes down what a journal says; at first it fails with 3 to 5, and crashes with 9."""

import asyncio
import os
import signal
import sys
from pathlib import Path

from shared import Text

import tellwire

port, file = sys.argv[1], Path(sys.argv[2])
node = tellwire.Node("Search", listen=f"tcp://127.0.0.1:{port}")


@node.actor("/user/follower")
def follow(text: Text) -> object:
    marker = file.with_suffix(f".{text.body}")
    if text.body in ("3", "4", "5", "9") and not marker.exists():
        marker.touch()
        if text.body == "9":
            os.kill(os.getpid(), signal.SIGKILL)
        if text.body == "3":
            return asyncio.sleep(0)
        if text.body == "4":
            return asyncio.CancelledError()
        raise ValueError("not yet")
    with file.open("a") as out:
        print(text.body, file=out)
    # No reply, and nobody waits for one.
    return {"written": text.body}


node.run()
