"""A web server that streams tokens from a group of model workers, as server-sent events.

    pip install fastapi uvicorn huggingface_hub numpy 'tokenizers>=1'
    python -m tellwire run worker:node --processes 3    # downloads the 270 MB model on first use
    uvicorn web:app --workers 2
    curl -N 'http://127.0.0.1:8000/chat?text=Why+is+the+sky+blue'

Each web process is a client, so it can be killed without affecting the cluster. Closing the
connection stops the generation. If a worker is killed, its answers continue on another worker.
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Annotated

from fastapi import FastAPI, Query
from fastapi.responses import StreamingResponse
from messages import Prompt, Token

import tellwire

node = tellwire.Node("Chat", client=True, seeds=["tcp://127.0.0.1:2551"], env="CHAT")
ATTEMPTS = 3


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with node:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/chat")
async def chat(
    text: Annotated[str, Query(max_length=2000)],
    max_tokens: Annotated[int, Query(ge=1, le=1000)] = 200,
) -> StreamingResponse:
    return StreamingResponse(events(Prompt(text, max_tokens)), media_type="text/event-stream")


async def events(prompt: Prompt) -> AsyncIterator[str]:
    try:
        async for token in tokens(prompt):
            yield f"data: {json.dumps(token.text)}\n\n"
        yield "event: done\ndata: null\n\n"
    except tellwire.AskError as error:
        yield f"event: failed\ndata: {json.dumps(error.reason)}\n\n"


async def tokens(prompt: Prompt) -> AsyncIterator[Token]:
    # The model is deterministic, so another worker can repeat or continue any request.
    generators = node.group("generators").repeat_lost_asks()
    for attempt in range(1, ATTEMPTS + 1):
        try:
            async for token in generators.ask_stream(prompt, Token, timeout=120):
                prompt.skip += 1
                yield token
            return
        except tellwire.StreamLost:
            if attempt == ATTEMPTS:
                raise
