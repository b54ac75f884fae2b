"""The messages, states and handles that the processes share."""

from dataclasses import field
from typing import Literal

import tellwire
from tellwire import EntityType, Result


@tellwire.message("chat.v1.Prompt")
class Prompt:
    text: str
    max_tokens: int = 200
    skip: int = 0
    """The number of tokens that the caller already has from a worker that has failed."""
    history: list[tuple[str, str]] = field(default_factory=list)
    """Earlier questions with their answers."""


@tellwire.message("chat.v1.Token")
class Token:
    text: str


@tellwire.message("chat.v1.Exchange")
class Exchange:
    question: str
    answer: str = ""
    status: Literal["charging", "answering", "done", "stopped", "failed", "no budget"] = "charging"
    task: str | None = None

    @property
    def is_open(self) -> bool:
        return self.status in ("charging", "answering")


@tellwire.message("chat.v2.Conversation")
class Conversation:
    number: int = 0
    """The number of the latest exchange, and the count of those in `EARLIER`."""
    latest: Exchange | None = None


EARLIER = tellwire.Collection("earlier", int, Exchange)
"""The exchanges before the latest, by their numbers."""


@tellwire.message("chat.v1.Budget")
class Budget:
    answers: int = 100


@tellwire.message("chat.v1.Question")
class Question:
    user: str
    text: str
    max_tokens: int = 200


@tellwire.message("chat.v1.Stop")
class Stop:
    pass


@tellwire.message("chat.v1.Charge")
class Charge:
    pass


@tellwire.message("chat.v1.Progress")
class Progress:
    """The whole answer so far, so that a subscriber needs none of the earlier messages."""

    number: int
    answer: str


@tellwire.message("chat.v1.Changed")
class Changed:
    """The notification that a change to a conversation has been committed."""


def room_of(conversation: str) -> str:
    """Return the name of the group to which `Progress` and `Changed` are published."""
    return f"conversation/{conversation}"


# The handles with which any process reaches the entities of `host.py`.
CONVERSATION = EntityType[Conversation, Question, Result[int, str]]("conversation")
ANSWERING = EntityType[Conversation, Progress | Stop, None]("conversation")
BUDGET = EntityType[Budget, Charge, bool]("budget")
