"""The messages that the web processes and the workers share."""

import tellwire


@tellwire.message("chat.v1.Prompt")
class Prompt:
    text: str
    max_tokens: int = 200
    skip: int = 0
    """The number of tokens that the caller already has from a worker that has failed."""


@tellwire.message("chat.v1.Token")
class Token:
    text: str
