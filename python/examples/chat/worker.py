"""A worker that streams the tokens of a language model. `web.py` explains how to run it."""

import logging
import os
from collections.abc import Iterator

from messages import Prompt, Token
from smollm import SmolLm

import tellwire

node = tellwire.Node(
    "Chat", database=os.environ["CHAT_DATABASE"], allow_subscribers=True, env="CHAT"
)
logging.basicConfig(level="INFO", format="%(process)d %(message)s")
model = SmolLm()


@node.actor("/user/generate", group="generators", concurrency=2)
def generate(prompt: Prompt) -> Iterator[Token]:
    count = 0
    try:
        texts = model.generate(prompt.text, prompt.max_tokens, prompt.history)
        for count, text in enumerate(texts, 1):
            if count > prompt.skip:
                yield Token(text)
    finally:
        # When the caller goes away, the generator is closed at its next `yield`.
        logging.info("generated %d tokens for %r", count, prompt.text)
