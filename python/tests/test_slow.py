"""Slow handlers: backpressure on senders, and coroutines that ignore their cancellation."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest
from conftest import TIMEOUT, Programs
from test_attempts import Job, run, start_jobs
from test_scheduling import wait_for_probes

import tellwire
from tellwire import _stalls, testing


def peak_memory(pid: int) -> int:
    """Return the peak resident memory of a process, in MB."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("VmHWM")).split()[1]) // 1000


def test_backpressure_bounds_the_memory_of_a_slow_actor(programs: Programs) -> None:
    worker = programs.python("worker.py")
    address = worker.line("tcp://")
    # Most of an idle worker's memory is the library's code, whose resident size varies by machine.
    idle = peak_memory(worker.process.pid)
    teller = programs.rust("tell", f"{address}/user/slow", "4000", "45000")
    teller.line("tells/s")
    # The messages take 180 MB in total.
    assert peak_memory(worker.process.pid) - idle < 50


class Stubborn:
    """Work that ignores its cancellation if its job is named `stuck`, until it is released."""

    def __init__(self) -> None:
        self.release, self.ended = asyncio.Event(), asyncio.Event()
        self.running = self.most_running = 0

    async def work(self, job: Job) -> str:
        if job.name == "stuck":
            await self.ignore_cancellation()
            self.ended.set()
            return job.name
        self.running += 1
        self.most_running = max(self.most_running, self.running)
        await asyncio.sleep(0.01)
        self.running -= 1
        return job.name

    async def ignore_cancellation(self) -> None:
        while not self.release.is_set():
            with suppress(asyncio.CancelledError):
                await self.release.wait()


async def test_task_that_ignores_its_cancellation_loses_its_slot(caplog) -> None:
    stubborn = Stubborn()
    async with testing.cluster(1, stall_timeout=0.2) as (node,):

        @node.task("call", store=":memory:", concurrency=1, timeout=1, max_attempts=1)
        async def call(job: Job) -> str:
            return await stubborn.work(job)

        outcomes = start_jobs(node, call)
        try:
            assert isinstance(await run(node, outcomes, "stuck"), tellwire.GaveUp)
            await run(node, outcomes, "healthy")
            assert stubborn.most_running == 1
            assert caplog.text.count("in ignore_cancellation") == 1
        finally:
            stubborn.release.set()


async def test_stuck_turn_frees_its_slot_exactly_once() -> None:
    stubborn = Stubborn()
    async with testing.cluster(1, stall_timeout=0.2) as (node,):

        @node.entities("chat", store=":memory:", concurrency=1, timeout=1)
        async def chat(_: Job, job: Job) -> str:
            return await stubborn.work(job)

        async def ask_others() -> None:
            asks = [node.entity(chat, key).ask(Job(key), timeout=TIMEOUT) for key in "abc"]
            await asyncio.gather(*asks, return_exceptions=True)

        try:
            with pytest.raises(tellwire.ActorFailed):
                await node.entity(chat, "stuck").ask(Job("stuck"), timeout=TIMEOUT)
            await asyncio.wait_for(repeat_until(ask_others, lambda: stubborn.most_running), TIMEOUT)
        finally:
            stubborn.release.set()
        await stubborn.ended.wait()
        await ask_others()
    assert stubborn.most_running == 1


async def repeat_until(action, is_done) -> None:
    while not is_done():
        await action()


async def test_probes_fail_at_the_limit_of_stuck_coroutines(monkeypatch) -> None:
    monkeypatch.setattr(_stalls, "_MAX_STUCK_COROUTINES", 0)
    stubborn, node = Stubborn(), tellwire.Node("Slow", page="127.0.0.1:0", stall_timeout=1)

    @node.entities("chat", store=False, timeout=1)
    async def chat(_: Job, job: Job) -> str:
        return await stubborn.work(job)

    async with node:
        try:
            with pytest.raises(tellwire.ActorFailed):
                await node.entity(chat, "stuck").ask(Job("stuck"), timeout=TIMEOUT)
            await asyncio.to_thread(wait_for_probes, node, 503, "`chat`")
        finally:
            stubborn.release.set()
        await asyncio.to_thread(wait_for_probes, node, 200)
