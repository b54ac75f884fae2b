"""Runs the chat example with a real model, and kills its processes. A browser shows its page."""

import json
import os
import re
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import httpx
import pytest
from chromium import Chromium, Tab, open_chromium
from conftest import HERE, TIMEOUT, Postgres, Program, Programs, reserve_ports

EXAMPLE = str(HERE.parent / "examples" / "chat")
STORY = "Tell a long story about a fox."
TOKENS = 100


def download_model() -> None:
    hub = pytest.importorskip("huggingface_hub")
    try:
        hub.hf_hub_download("HuggingFaceTB/SmolLM2-135M-Instruct", "model.safetensors")
    except OSError as error:
        pytest.skip(f"cannot download the model: {error}")


def answer(port: int, text: str, max_tokens: int) -> Iterator[str]:
    """Yield the tokens of an answer, which must end successfully."""
    query = {"text": text, "max_tokens": max_tokens}
    url = f"http://127.0.0.1:{port}/chat"
    with httpx.stream("GET", url, params=query, timeout=180, trust_env=False) as response:
        for line in response.iter_lines():
            if line.startswith("event: "):
                assert line == "event: done", list(response.iter_lines())
                return
            if line.startswith("data: "):
                yield json.loads(line.removeprefix("data: "))
    raise AssertionError("the response ended early")


def generated(workers: list[Program], text: str) -> tuple[Program, int]:
    """Wait until a worker has stopped generating for `text`. Return the worker and its count."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        for worker in workers:
            if line := worker.poll(f"tokens for {text!r}"):
                return worker, int(re.findall(r"generated (\d+)", line)[0])
        time.sleep(0.05)
    raise AssertionError("the generation did not stop")


def test_chat_example_survives_closed_tabs_and_killed_processes(
    postgres: Postgres, programs: Programs, request: pytest.FixtureRequest
) -> None:
    download_model()
    env = {"PYTHONPATH": EXAMPLE, "CHAT_DATABASE": postgres.url, "OPENBLAS_NUM_THREADS": "1"}
    workers = [programs.tellwire("run", "worker:node", **env) for _ in range(3)]
    port = reserve_ports(2)
    doomed_port = port + 1
    uvicorn = (sys.executable, "-m", "uvicorn", "web:app", "--port")
    web = programs.run(*uvicorn, str(port), "--workers", "2", **env)
    request.addfinalizer(lambda: os.killpg(web.process.pid, signal.SIGKILL))
    doomed_web = programs.run(*uvicorn, str(doomed_port), **env)
    doomed_web.line("Uvicorn running")
    for _ in range(2):
        web.line("Application startup complete")
    for worker in workers:
        for _ in workers:
            worker.line("is up", 180)
    assert "Paris" in "".join(answer(port, "What is the capital of France?", 10))
    expected = list(answer(port, STORY, 30))

    with closing(answer(port, f"{STORY} Make it sad.", 1000)) as closed_tab:
        next(closed_tab)
    assert generated(workers, f"{STORY} Make it sad.")[1] < 50

    # Each of three concurrent answers runs on a different worker, so one loses its worker.
    answers = [answer(port, STORY, 30) for _ in workers]
    beginnings = [next(tokens) for tokens in answers]
    workers[0].kill()
    with closing(answer(doomed_port, f"{STORY} Make it short.", 30)) as doomed:
        next(doomed)
        doomed_web.kill()
    for beginning, tokens in zip(beginnings, answers, strict=True):
        assert [beginning, *tokens] == expected
    assert list(answer(port, STORY, 5)) == expected[:5]

    # uvicorn replaces a killed web process, and the other one keeps serving meanwhile.
    os.kill(int(re.findall(r"server process \[(\d+)", " ".join(web.seen))[0]), signal.SIGKILL)
    web.line("died")
    for _ in range(3):
        assert list(answer(port, STORY, 5)) == expected[:5]


def states(response: httpx.Response) -> Iterator[dict]:
    """Yield the states in a conversation's events, without the lists of names."""
    for line in response.iter_lines():
        if line.startswith("data: {"):
            yield json.loads(line.removeprefix("data: "))


class Browser:
    """Makes the requests of the example's page."""

    def __init__(self, port: int) -> None:
        self.http = httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=180, trust_env=False)

    def ask(self, key: str, max_tokens: int, idempotency_key: str = "first") -> int:
        body = {"user": "ada", "text": STORY, "max_tokens": max_tokens}
        headers = {"Idempotency-Key": idempotency_key}
        return self.http.post(
            f"/conversations/{key}/questions", json=body, headers=headers
        ).status_code

    def until(self, key: str, condition: Callable[[dict], object]) -> dict:
        """Open a conversation, and close it as soon as its latest exchange meets a condition."""
        deadline = time.monotonic() + 180
        while time.monotonic() < deadline:
            with self.http.stream("GET", f"/conversations/{key}") as response:
                for state in states(response):
                    if condition(state["latest"]):
                        return state["latest"]
        raise AssertionError("the condition was not met")

    def until_end(self, key: str) -> tuple[str, str]:
        end = self.until(key, lambda exchange: exchange["status"] not in ("charging", "answering"))
        return end["status"], end["answer"]


def test_conversation_survives_crashes_and_is_charged_once(
    postgres: Postgres, programs: Programs
) -> None:
    download_model()
    port = reserve_ports(1)
    env = {"PYTHONPATH": EXAMPLE, "CHAT_DATABASE": postgres.url, "OPENBLAS_NUM_THREADS": "1"}

    def start(name: str) -> Program:
        program = programs.tellwire("run", f"{name}:node", **env)
        program.line("is up", 180)
        return program

    running = {name: start(name) for name in ("worker", "host")}
    programs.run(sys.executable, "-m", "uvicorn", "web:app", "--port", str(port), **env).line(
        "Uvicorn running"
    )
    expected, browser = "".join(answer(port, STORY, 40)), Browser(port)
    for victim in ("host", "worker", "database"):
        assert browser.ask(victim, 40) == 200
        assert browser.until(victim, lambda exchange: exchange["answer"])["status"] == "answering"
        if victim == "database":
            postgres.crash()
            postgres.start()
        else:
            running[victim].kill()
            running[victim] = start(victim)
        assert browser.until_end(victim) == ("done", expected)
        assert browser.ask(victim, 40) == 200

    assert browser.ask("long", 1000) == 200
    browser.until("long", lambda exchange: exchange["answer"])
    assert browser.ask("long", 5, "second") == 409
    browser.http.post("/conversations/long/stop").raise_for_status()
    assert browser.until_end("long")[0] == "stopped"
    assert browser.http.get("/budgets/ada").json() == 96


def test_conversation_continues_after_100_000_exchanges(
    postgres: Postgres, programs: Programs
) -> None:
    port = reserve_ports(1)
    env = {"PYTHONPATH": EXAMPLE, "CHAT_DATABASE": postgres.url}
    history = programs.python("long_chat.py", "100000", **env)
    assert history.wait(180) == 0
    programs.tellwire("run", "host:node", **env).line("is up", 180)
    web = programs.run(sys.executable, "-m", "uvicorn", "web:app", "--port", str(port), **env)
    web.line("Uvicorn running")
    browser = Browser(port)
    assert browser.ask("long", 5) == 200
    page = browser.http.get("/conversations/long/earlier", params={"before": 100_001}).json()
    assert [(number, each["question"]) for number, each in page] == [
        (number, str(number)) for number in range(99_981, 100_001)
    ]

    browser.http.delete("/conversations/long").raise_for_status()
    assert browser.http.get("/conversations/long/earlier", params={"before": 20}).json() == []
    with browser.http.stream("GET", "/conversations/long") as response:
        events = states(response)
        assert next(events) == {"number": 0, "latest": None}
        web.process.send_signal(signal.SIGTERM)
        web.line("Finished server process")


@pytest.fixture
def chromium(tmp_path: Path) -> Iterator[Chromium]:
    with open_chromium(tmp_path) as browser:
        yield browser


def test_page_shows_tokens_and_names_without_a_commit_per_token(
    chromium: Chromium, postgres: Postgres, programs: Programs
) -> None:
    port = reserve_ports(1)
    env = {"PYTHONPATH": EXAMPLE, "CHAT_DATABASE": postgres.url}
    programs.tellwire("run", "host:node", **env).line("is up", 180)
    model = programs.python("scripted_model.py", **env)
    model.line("is up", 180)
    web = programs.run(sys.executable, "-m", "uvicorn", "web:app", "--port", str(port), **env)
    web.line("Uvicorn running")
    shown = "document.querySelector('dd:last-child')?.textContent"
    present = "document.getElementById('present').textContent"

    def open_as(name: str) -> Tab:
        tab = chromium.open(f"http://127.0.0.1:{port}/#room")
        tab.wait_until(f"!!{present}", True)
        tab.fill("name", name)
        return tab

    def ask(question: str) -> None:
        ada.fill("question", question)
        ada.evaluate("document.getElementById('send').click()")
        model.line(f"prompt: {question}")

    def generate(token: str) -> None:
        print(token, file=model.process.stdin, flush=True)

    def last_commit() -> str:
        return postgres.query("SELECT xmin FROM tellwire.entities WHERE kind = 'conversation'")

    def transactions() -> int:
        return int(postgres.query("SELECT txid_current()"))

    ada = open_as("Ada")
    ask("<b>Why?</b>")
    ada.wait_until(shown, "(answering)")
    text, commit, before = "", last_commit(), transactions()
    for number in range(TOKENS):
        generate(token := f"<i>{number}</i>")
        text += token
        ada.wait_until(shown, f"{text}(answering)")
    assert last_commit() == commit
    # The nodes also renew their leases.
    assert transactions() - before < TOKENS / 2

    late = open_as("<u>Bob</u>")
    for tab in (ada, late):
        tab.wait_until(present, "<u>Bob</u>, Ada")
    generate("end")
    late.wait_until(shown, f"{text}end(answering)")
    generate("")
    for tab in (ada, late):
        tab.wait_until(shown, f"{text}end")
        assert tab.evaluate("document.querySelector('dt').textContent") == "<b>Why?</b>"
        assert tab.evaluate("document.querySelectorAll('b, i, u').length") == 0
    assert last_commit() != commit
    late.close()
    ada.wait_until(present, "Ada")

    # A stopped answer keeps its text, also for a page that opens later.
    ask("And then?")
    generate("half")
    ada.wait_until(shown, "half(answering)")
    ada.evaluate("document.getElementById('stop').click()")
    ada.wait_until(shown, "half(stopped)")
    open_as("Cy").wait_until(shown, "half(stopped)")
