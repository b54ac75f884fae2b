"""A web application whose workers host a counter, and have only the URL of their database."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI

import tellwire

node = tellwire.Node("Web", database=os.environ["DATABASE_URL"])


@tellwire.message("web.v1.Count")
class Count:
    value: int = 0


@node.entities("counter")
async def counter(state: Count, amount: Count) -> int:
    state.value += amount.value
    return state.value


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with node:
        yield


app = FastAPI(lifespan=lifespan)


@app.get("/members")
async def members() -> list[str]:
    return [member.address for member in node.cluster.members()]


@app.post("/count")
async def count() -> int:
    return await node.entity("counter", "a").ask(Count(1), int, timeout=60)
