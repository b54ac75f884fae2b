"""A chat server in front of a group of model workers.

    pip install fastapi uvicorn huggingface_hub numpy 'tokenizers>=1'
    export CHAT_DATABASE=postgres://chat@localhost/chat # an empty database
    python -m tellwire run worker:node --processes 3    # downloads the 270 MB model on first use
    python -m tellwire run host:node                    # runs the conversations
    uvicorn web:app --workers 2

Open http://127.0.0.1:8000 for a conversation, whose answers survive a closed tab and the crash of
any process. The processes find each other through the database, so you can start more of each kind
on any machine. The example has no authentication, and trusts the user's name.

`curl -N 'http://127.0.0.1:8000/chat?text=Why+is+the+sky+blue'` streams a single answer without a
host. Closing that connection stops the generation.
"""

import asyncio
import dataclasses
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI, Header, HTTPException, Query, Request
from fastapi.responses import FileResponse, JSONResponse, StreamingResponse
from messages import (
    ANSWERING,
    BUDGET,
    CONVERSATION,
    EARLIER,
    Budget,
    Conversation,
    Exchange,
    Prompt,
    Question,
    Stop,
    Token,
)

import tellwire

node = tellwire.Node("Chat", client=True, database=os.environ["CHAT_DATABASE"], env="CHAT")
ATTEMPTS = 3
PAGE = 20
STREAM_SECONDS = 10


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with node:
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(tellwire.Error)
async def report(_: Request, error: tellwire.Error) -> JSONResponse:
    status = 400 if isinstance(error, tellwire.ResolveError) else 503
    return JSONResponse({"detail": str(error)}, status)


@app.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("page.html"))


@app.post("/conversations/{key}/questions")
async def ask(
    key: str,
    idempotency_key: Annotated[str, Header(min_length=1, max_length=100)],
    user: Annotated[str, Body(min_length=1, max_length=100)],
    text: Annotated[str, Body(min_length=1, max_length=2000)],
    max_tokens: Annotated[int, Body(ge=1, le=1000)] = 200,
) -> int:
    conversation, question = node.entity(CONVERSATION, key), Question(user, text, max_tokens)
    reply = await conversation.ask_once(idempotency_key, question, timeout=30)
    if isinstance(reply, tellwire.Err):
        raise HTTPException(409, reply.error)
    return reply.value


@app.post("/conversations/{key}/stop")
async def stop(key: str) -> None:
    await node.entity(ANSWERING, key).repeat_lost_asks().ask(Stop(), timeout=30)


@app.delete("/conversations/{key}")
async def erase(key: str) -> None:
    await node.entity(CONVERSATION, key).erase()


@app.get("/conversations/{key}")
async def follow(key: str) -> StreamingResponse:
    return StreamingResponse(changes(key), media_type="text/event-stream")


async def changes(key: str) -> AsyncIterator[str]:
    # Each event has the whole latest exchange, so a browser resumes simply by reconnecting. The
    # stream ends regularly, because uvicorn waits for all responses before it stops.
    deadline = time.monotonic() + STREAM_SECONDS
    async with aclosing(node.entity(CONVERSATION, key).observe()) as states:
        with suppress(asyncio.TimeoutError):
            while True:
                state = await asyncio.wait_for(anext(states), deadline - time.monotonic())
                yield f"data: {json.dumps(dataclasses.asdict(state or Conversation()))}\n\n"


@app.get("/conversations/{key}/earlier")
async def earlier(key: str, before: int) -> list[tuple[int, Exchange]]:
    conversation = node.entity(CONVERSATION, key)
    return (await conversation.read_rows(EARLIER, start=before - PAGE, before=before)).entries


@app.get("/budgets/{user}")
async def budget(user: str) -> int:
    return (await node.entity(BUDGET, user).read(timeout=30) or Budget()).answers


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
