"""follower.py PORT FILE: appends the records of a journal to a file.

On first delivery, records 3 to 5 fail in different ways, and record 9 kills the process.
"""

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
    # A dict is not a valid reply, but a journal needs no reply and treats the return as success.
    return {"written": text.body}


node.run()
