"""The effect of a killed process on the remaining processes."""

import os
import signal
from pathlib import Path

from conftest import Programs
from test_main import three_processes


def test_no_ask_fails_when_one_of_three_workers_is_killed(programs: Programs) -> None:
    seed = programs.rust("serve").line("tcp://")
    members = [programs.python("member.py", seed) for _ in range(3)]
    for member in members:
        member.line("tcp://")
    load = programs.rust("load", "embedders", "3000", "32", seed, MEMBERS="3")
    load.line("begin")
    members[0].kill()
    assert load.line("asks/s").endswith("failed: []")


def test_all_processes_exit_when_a_child_is_killed(programs: Programs) -> None:
    parent = three_processes(programs)
    pid = parent.process.pid
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    os.kill(int(children[1]), signal.SIGKILL)
    assert parent.wait() == 1, parent.seen


def test_all_processes_exit_when_the_parent_is_killed(programs: Programs) -> None:
    parent = three_processes(programs)
    parent.process.kill()
    # The children share the output pipe, so `wait` returns only after the last child has exited.
    assert parent.wait() == -signal.SIGKILL
