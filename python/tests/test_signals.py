"""Graceful shutdown on SIGTERM and SIGINT."""

import asyncio
import os
import signal
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest
from conftest import HERE, Programs, reserve_ports
from programs.shared import Text
from test_main import three_processes

import tellwire
from tellwire import _shutdown


def test_graceful_worker_shutdown_loses_no_asks(programs: Programs) -> None:
    seed = programs.rust("serve").line("tcp://")
    members = [programs.python("member.py", seed) for _ in range(2)]
    for member in members:
        member.line("tcp://")
    load = programs.rust("load", "embedders", "3000", "16", seed, MEMBERS="2")
    load.line("begin")
    members[0].process.send_signal(signal.SIGTERM)
    assert members[0].wait() == 0
    assert load.line("asks/s").endswith("failed: []")
    members[1].process.send_signal(signal.SIGINT)
    assert members[1].wait() == 0
    handled = [int(member.seen[-1].removeprefix("handled ")) for member in members]
    assert sum(handled) == 3000 - 3000 % 16


def test_ctrl_c_shuts_down_all_processes_gracefully(programs: Programs) -> None:
    parent = three_processes(programs)
    # A terminal signals the whole process group, and `timeout` also signals the direct child.
    parent.process.send_signal(signal.SIGINT)
    os.killpg(parent.process.pid, signal.SIGINT)
    assert (parent.wait(), parent.seen) == (0, [])


@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT])
def test_signals_in_quick_succession_count_as_one(monkeypatch, signum) -> None:
    requests = []

    def signal_at(seconds: float) -> None:
        monkeypatch.setattr(_shutdown, "time", SimpleNamespace(monotonic=lambda: seconds))
        with suppress(KeyboardInterrupt):
            signal.raise_signal(signum)

    with _shutdown.Signals(lambda: requests.append(signum)) as signals:
        for seconds in (0, 0.01, 0.49):
            signal_at(seconds)
        assert (requests, signals.is_forced) == ([signum], False)
        signal_at(0.51)
        assert signals.is_forced


def test_second_ctrl_c_interrupts_a_cpu_bound_coroutine(programs: Programs) -> None:
    member = programs.python("member.py")
    address = member.line("tcp://")
    programs.rust("tell", f"{address}/user/embed", "0", "0")
    asker = programs.rust("ask", f"{address}/user/embed", "spin")
    time.sleep(1)
    for _ in range(2):
        member.process.send_signal(signal.SIGINT)
        time.sleep(1)
    assert member.wait(10) != 0
    assert any("KeyboardInterrupt" in line for line in member.seen)
    asker.kill()


def test_ctrl_c_interrupts_a_blocking_ask(programs: Programs, rust: str) -> None:
    asker = programs.python("asking.py", f"{rust}/user/never")
    asker.line("asking")
    started = time.monotonic()
    asker.process.send_signal(signal.SIGINT)
    assert asker.line("interrupted after").endswith("ok")
    assert time.monotonic() - started < 5
    assert asker.wait() == 0


@pytest.mark.parametrize("mode", ["sleeps", "waits", "blocks", "delegates", "gathers"])
def test_stuck_worker_exits_at_the_deadline_and_senders_get_dead_letters(
    programs: Programs, mode: str
) -> None:
    worker = programs.python("stuck.py", mode)
    path = f"{worker.line('tcp://')}/user/stuck"

    async def count_dead_letters(node: tellwire.Node) -> None:
        count = 0
        async for letter in node.dead_letters():
            count += letter.count if letter.reason == "actor_stopped" else 0
            if count == 300:
                return

    async def main() -> None:
        async with tellwire.Node("Search", client=True) as node:
            counting = asyncio.create_task(count_dead_letters(node))
            for _ in range(300):
                await node.resolve(path).send(Text("x"))
            if mode != "gathers":
                await asyncio.to_thread(worker.line, "started")
            # Messages are ordered, so the rejection of this ask proves that all tells have arrived.
            with pytest.raises(tellwire.AskError, match="unknown path"):
                await node.resolve(f"{path}-not").ask(Text("x"), timeout=60)
            worker.process.send_signal(signal.SIGTERM)
            await asyncio.wait_for(counting, 60)

    asyncio.run(main())
    assert worker.wait() == 1


def test_sigterm_during_startup_stops_all_processes_cleanly(programs: Programs, tmp_path) -> None:
    slow = "import time\nprint('loading', flush=True)\ntime.sleep(1)\nfrom first import node\n"
    (tmp_path / "slow.py").write_text(slow)
    port = reserve_ports(2)
    parent = programs.tellwire(
        "run", "slow", "--processes", "2", PYTHONPATH=f"{tmp_path}:{HERE / 'programs'}",
        FIRST_LISTEN=f"tcp://127.0.0.1:{port}", FIRST_SEEDS=f"127.0.0.1:{port}",
    )  # fmt: skip
    parent.line("loading")
    parent.process.send_signal(signal.SIGTERM)
    assert parent.wait() == 0, parent.seen


def test_fixed_ports_are_offset_by_the_process_index() -> None:
    node = tellwire.Node("Search", listen="tcp://0.0.0.0:1", advertise="tcp://a:11/", page="b:21")
    node._offset_ports(2)
    moved = [node._options[name] for name in ("listen", "advertise", "page")]
    assert moved == ["tcp://0.0.0.0:3", "tcp://a:13", "b:23"]
