"""A worker of the chat example that reads a token per line. An empty line ends an answer."""

import logging
import os
import sys
from collections.abc import Iterator

from messages import Prompt, Token

import tellwire

node = tellwire.Node("Chat", database=os.environ["CHAT_DATABASE"], allow_subscribers=True)
logging.basicConfig(level="INFO")


@node.actor("/user/generate", group="generators")
def generate(prompt: Prompt) -> Iterator[Token]:
    print(f"prompt: {prompt.text}")
    while text := sys.stdin.readline().rstrip("\n"):
        yield Token(text)


node.run()
