"""A chat server in front of a group of model workers.

    pip install fastapi uvicorn huggingface_hub numpy 'tokenizers>=1'
    export CHAT_DATABASE=postgres://chat@localhost/chat # an empty database
    python -m tellwire run worker:node --processes 3    # downloads the 270 MB model on first use
    python -m tellwire run host:node                    # runs the conversations
    uvicorn web:app --workers 2

Open http://127.0.0.1:8000 for a conversation, whose answers survive a closed tab and the crash of
any process. The processes find each other through the database, so you can start more of each kind
on any machine. The example has no authentication, and trusts the user's name.

For each open page, the server subscribes to the conversation's group, reads the state, and reads
again after each change or gap. The tokens come straight from the answering task. Open the same
address in a second browser to follow the answer there, and to see who is present.

`curl -N 'http://127.0.0.1:8000/chat?text=Why+is+the+sky+blue'` streams a single answer without a
host. Closing that connection stops the generation.
"""

import asyncio
import dataclasses
import json
import logging
import os
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path
from typing import Annotated

from fastapi import Body, FastAPI, Header, HTTPException, Query, Request
from fastapi import Path as PathParameter
from fastapi.responses import FileResponse, JSONResponse, StreamingResponse
from messages import (
    ANSWERING,
    BUDGET,
    CONVERSATION,
    EARLIER,
    Budget,
    Changed,
    Conversation,
    Exchange,
    Progress,
    Prompt,
    Question,
    Stop,
    Token,
    room_of,
)

import tellwire
from tellwire import Gap, Subscription

node = tellwire.Node("Chat", client=True, database=os.environ["CHAT_DATABASE"], env="CHAT")
ATTEMPTS = 3
PAGE = 20
STREAM_SECONDS = 10
RECONNECT_SECONDS = 1
"""The time for which a name stays present after its stream, so that the list does not flicker."""
Key = Annotated[str, PathParameter(max_length=100)]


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
    key: Key,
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
async def erase(key: Key) -> None:
    await node.entity(CONVERSATION, key).erase()
    node.group(room_of(key)).publish(Changed())


@app.get("/conversations/{key}")
async def follow(
    key: Key, name: Annotated[str | None, Query(min_length=1, max_length=50)] = None
) -> StreamingResponse:
    return StreamingResponse(changes(key, name), media_type="text/event-stream")


async def changes(key: str, name: str | None) -> AsyncIterator[str]:
    room = node.group(room_of(key))
    feed = room.subscribe(Changed | Progress, present_as=name)
    try:
        await feed
        async with (
            room.presence_changes() as presence,
            aclosing(merge(states(key, feed), names(presence))) as merged,
        ):
            async for event in merged:
                yield event
    except tellwire.Error as error:
        logging.warning("a browser must reconnect: %s", error)
    finally:
        asyncio.get_running_loop().call_later(RECONNECT_SECONDS, feed.close)


async def states(key: str, feed: Subscription[Changed | Progress | Gap]) -> AsyncIterator[str]:
    # Each event has the whole latest exchange, so a browser resumes simply by reconnecting.
    async def read() -> Conversation:
        return await node.entity(CONVERSATION, key).read(timeout=30) or Conversation()

    # The subscription has begun before this read, so no change falls between the two.
    state = await read()
    yield f"data: {json.dumps(dataclasses.asdict(state))}\n\n"
    async for item in feed:
        if not isinstance(item, Progress):
            state = await read()
        elif state.latest and state.latest.is_open and item.number == state.number:
            state.latest.answer = item.answer
        yield f"data: {json.dumps(dataclasses.asdict(state))}\n\n"


async def names(presence: Subscription[list[str]]) -> AsyncIterator[str]:
    async for present in presence:
        yield f"event: present\ndata: {json.dumps(present)}\n\n"


async def merge(*streams: AsyncIterator[str]) -> AsyncGenerator[str, None]:
    # The result ends regularly, because uvicorn waits for all responses before it stops.
    deadline = time.monotonic() + STREAM_SECONDS
    waiting = {asyncio.ensure_future(anext(stream, None)): stream for stream in streams}
    try:
        while (left := deadline - time.monotonic()) > 0:
            done, _ = await asyncio.wait(waiting, timeout=left, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                if (event := task.result()) is None:
                    return
                yield event
                stream = waiting.pop(task)
                waiting[asyncio.ensure_future(anext(stream, None))] = stream
    finally:
        for task in waiting:
            task.cancel()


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
