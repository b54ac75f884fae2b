"""A slow actor applies backpressure to senders."""

from pathlib import Path

from conftest import Programs


def peak_memory(pid: int) -> int:
    """Return the peak resident memory of a process, in MB."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("VmHWM")).split()[1]) // 1000


def test_backpressure_bounds_the_memory_of_a_slow_actor(programs: Programs) -> None:
    worker = programs.python("worker.py")
    address = worker.line("tcp://")
    teller = programs.rust("tell", f"{address}/user/slow", "4000", "45000")
    teller.line("tells/s")
    assert peak_memory(worker.process.pid) < 100
