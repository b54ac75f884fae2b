"""An evicted host runs neither its handlers nor the tasks that they have started."""

import asyncio
import itertools
import signal
import time
from pathlib import Path

import pytest
from conftest import HERE, Program, Programs
from programs.ticker import STYLES, Ticks
from test_wheel import clean_python

import tellwire


async def wait_for_all(host: Program, event: str) -> None:
    missing = set(STYLES)
    while missing:
        missing.discard((await asyncio.to_thread(host.line, f"{event} ")).split()[1])


@pytest.mark.parametrize("which", [0, -1], ids=["oldest", "newest"])
def test_evicted_handlers_and_their_tasks_are_not_resumed(
    programs: Programs, tmp_path: Path, which: int
) -> None:
    python = clean_python(tmp_path, which)
    seed = programs.python("ticker.py").line("tcp://")
    programs.python("ticker.py", seed)
    victim = programs.run(python, HERE / "programs" / "ticker.py", seed)
    address = victim.line("tcp://")

    async def home(entity: tellwire.Entity) -> tuple[str, int]:
        host, number = (await entity.ask(Ticks(), str, timeout=60)).split()
        return host, int(number)

    async def main() -> None:
        async with tellwire.Node("Shop", seeds=[seed], preset="local") as node:
            while "failover: active" not in await node.cluster.explain():
                await asyncio.sleep(0.1)
            keys, numbers = itertools.count(), {}
            while len(numbers) < len(STYLES):
                entity = node.entity("ticker", str(next(keys))).repeat_lost_asks()
                host, number = await home(entity)
                if host == address:
                    entity.tell(Ticks(STYLES[len(numbers)]))
                    numbers[entity] = number
            await wait_for_all(victim, "tick")
            victim.process.send_signal(signal.SIGSTOP)
            for entity, old_number in numbers.items():
                host, number = await home(entity)
                assert host != address
                assert number > old_number
            taken_over_at = time.time()
            victim.process.send_signal(signal.SIGCONT)
            await wait_for_all(victim, "cancelled")
            victim.process.terminate()
            await asyncio.to_thread(victim.wait)
            ticks = [line.split() for line in victim.seen if line.startswith("tick ")]
            # The pause may have caught one step just after the gate.
            assert len([style for _, style, at in ticks if float(at) > taken_over_at]) <= 1, ticks

    asyncio.run(asyncio.wait_for(main(), 180))
