"""Runs the Rust example against the Python example, with a real model."""

import signal
from pathlib import Path

import pytest
from conftest import HERE, TARGET, Programs, reserve_ports

ANIMALS = ["cat", "dog", "horse", "goat", "owl", "frog", "bee", "trout", "wolf", "snail"]
PLACES = ["barn", "forest", "river", "garden", "kitchen", "desert"]
ACTIONS = ["sleeps", "hides", "eats", "plays", "waits"]
TRAIN = "The night express to Oslo departs from platform four at ten."


def test_nearest_example_finds_the_most_similar_text(programs: Programs, tmp_path: Path) -> None:
    hub = pytest.importorskip("huggingface_hub")
    try:
        hub.hf_hub_download("Xenova/all-MiniLM-L6-v2", "tokenizer.json")
    except OSError as error:
        pytest.skip(f"cannot download the model: {error}")
    texts = [
        f"On most days the {animal} {action} in the {place}."
        for animal in ANIMALS
        for place in PLACES
        for action in ACTIONS
    ]
    texts.insert(123, TRAIN)
    file, seed = tmp_path / "texts", f"tcp://127.0.0.1:{reserve_ports(1)}"
    file.write_text("\n\n".join(texts))
    worker = programs.file(HERE.parent / "examples/embed.py", SEARCH_LISTEN=seed, SEARCH_SEEDS=seed)
    question = "When does my train leave for Norway?"
    nearest = programs.run(TARGET / "debug" / "nearest", question, file, SEARCH_SEEDS=seed)
    assert nearest.line("nearest", 180) == "the nearest of 301 texts:"
    assert nearest.line().endswith(TRAIN)
    assert nearest.wait() == 0
    worker.process.send_signal(signal.SIGTERM)
    assert worker.wait() == 0, worker.seen
