"""A host of persistent conversations and budgets. `web.py` explains how to run it.

A question is charged to its user's budget through a request, and is then answered by a task. Both
are committed with the conversation, so no crash charges twice or loses a question. The task
publishes its progress to the web servers, so a token costs no commit.
"""

import asyncio
import logging
import os

from messages import (
    ANSWERING,
    BUDGET,
    CONVERSATION,
    EARLIER,
    Budget,
    Changed,
    Charge,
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
from tellwire import EntityContext, Err, GaveUp, Ok, Refuse, Result, TaskContext

node = tellwire.Node(
    "Chat", database=os.environ["CHAT_DATABASE"], allow_subscribers=True, env="CHAT"
)
logging.basicConfig(level="INFO", format="%(process)d %(message)s")


@tellwire.message("chat.v1.Job")
class Job:
    conversation: str
    number: int
    prompt: Prompt
    user: str = ""


@tellwire.message("chat.v1.Answered")
class Answered:
    number: int


class Conversations:
    @tellwire.on
    async def ask(
        self, state: Conversation, question: Question, cx: EntityContext
    ) -> Result[int, str]:
        if state.latest is not None:
            if state.latest.is_open:
                raise Refuse(Err("the previous answer is not finished"))
            cx.rows(EARLIER).put(state.number, state.latest)
            state.number += 1
        recent = await cx.rows(EARLIER).list(start=state.number - 2, strict=False)
        if recent.undecodable:
            logging.warning("the prompt lacks earlier exchanges that cannot be decoded")
        history = [(each.question, each.answer) for _, each in recent.entries if each.answer]
        prompt = Prompt(question.text, question.max_tokens, history=history)
        job = Job(cx.key, state.number, prompt, question.user)
        cx.request(node.entity(BUDGET, question.user), Charge(), then=job)
        state.latest = Exchange(question.text)
        cx.publish(room_of(cx.key), Changed())
        return Ok(state.number)

    @tellwire.on
    async def charged(self, state: Conversation, job: Job, cx: EntityContext) -> None:
        if (exchange := open_exchange(state, job.number)) is None:
            return
        if cx.outcome(BUDGET):
            exchange.task = cx.start_task(answer, job, then=Answered(job.number))
            exchange.status = "answering"
        else:
            exchange.status = "no budget"
        cx.publish(room_of(cx.key), Changed())

    @tellwire.on
    async def interrupted(self, state: Conversation, progress: Progress, cx: EntityContext) -> None:
        """Keep the text of a cancelled attempt, which may arrive after the task's outcome."""
        exchange = state.latest
        if exchange is None or exchange.status == "done" or progress.number != state.number:
            return
        if len(progress.answer) > len(exchange.answer):
            exchange.answer = progress.answer
            cx.publish(room_of(cx.key), Changed())

    @tellwire.on
    async def answered(self, state: Conversation, answered: Answered, cx: EntityContext) -> None:
        if (exchange := open_exchange(state, answered.number)) is None:
            return
        outcome = cx.outcome(answer)
        if isinstance(outcome, GaveUp):
            exchange.status = "stopped" if outcome.is_cancelled else "failed"
        else:
            exchange.answer, exchange.status = outcome, "done"
        cx.publish(room_of(cx.key), Changed())

    @tellwire.on
    async def stop(self, state: Conversation, _: Stop, cx: EntityContext) -> None:
        if (exchange := open_exchange(state, state.number)) is None:
            return
        if exchange.task:
            cx.cancel_task(exchange.task)
        else:
            exchange.status = "stopped"
            cx.publish(room_of(cx.key), Changed())


def open_exchange(state: Conversation, number: int) -> Exchange | None:
    """Return the exchange with this number, unless it has ended."""
    latest = state.latest
    return latest if latest and latest.is_open and number == state.number else None


node.entities(CONVERSATION, editable=True, collections=[EARLIER])(Conversations())


@node.entities(BUDGET, readable=True)
async def budget(state: Budget, _: Charge) -> bool:
    if state.answers == 0:
        return False
    state.answers -= 1
    return True


def share_of_model(job: Job) -> tellwire.Limit:
    """Keep a user with many conversations from taking all workers, on however many hosts."""
    return tellwire.Limit(job.user, concurrency=2, rate=(60, 60))


@node.task(
    "answer", concurrency=16, limit=share_of_model, timeout=900, stop_timeout=2, max_attempts=30
)
async def answer(job: Job, cx: TaskContext) -> str:
    text = ""
    try:
        async for token in node.group("generators").ask_stream(job.prompt, Token, timeout=None):
            text += token.text
            cx.publish(room_of(job.conversation), Progress(job.number, text))
    except asyncio.CancelledError:
        await node.entity(ANSWERING, job.conversation).send(Progress(job.number, text))
        raise
    return text
