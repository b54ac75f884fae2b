"""A host of persistent conversations and budgets. `web.py` explains how to run it.

A question is charged to its user's budget through a request, and is then answered by a task. Both
are committed with the conversation, so no crash charges twice or loses a question.
"""

import logging
import os

from messages import Budget, Conversation, Exchange, Prompt, Question, Stop, Token

import tellwire
from tellwire import EntityContext, Err, GaveUp, Ok, Refuse, Result

MAX_EXCHANGES = 50
node = tellwire.Node("Chat", database=os.environ["CHAT_DATABASE"], env="CHAT")
logging.basicConfig(level="INFO", format="%(process)d %(message)s")


@tellwire.message("chat.v1.Charge")
class Charge:
    pass


@tellwire.message("chat.v1.Job")
class Job:
    conversation: str
    number: int
    prompt: Prompt


@tellwire.message("chat.v1.Progress")
class Progress:
    number: int
    answer: str


@tellwire.message("chat.v1.Answered")
class Answered:
    number: int


class Conversations:
    @tellwire.on
    async def ask(
        self, state: Conversation, question: Question, cx: EntityContext
    ) -> Result[int, str]:
        number = len(state.exchanges)
        if any(exchange.is_open for exchange in state.exchanges):
            raise Refuse(Err("the previous answer is not finished"))
        if number == MAX_EXCHANGES:
            raise Refuse(Err("the conversation is full"))
        history = [(each.question, each.answer) for each in state.exchanges[-2:] if each.answer]
        job = Job(cx.key, number, Prompt(question.text, question.max_tokens, history=history))
        cx.request(node.entity("budget", question.user), Charge(), then=job)
        state.exchanges.append(Exchange(question.text))
        return Ok(number)

    @tellwire.on
    async def charged(self, state: Conversation, job: Job, cx: EntityContext) -> None:
        exchange = state.exchanges[job.number]
        if not cx.outcome(bool):
            exchange.status = "no budget"
        elif exchange.is_open:
            exchange.task = cx.start_task("answer", job, then=Answered(job.number))
            exchange.status = "answering"

    @tellwire.on
    async def progress(self, state: Conversation, progress: Progress) -> None:
        exchange = state.exchanges[progress.number]
        # A new attempt starts from the first token.
        if exchange.is_open and len(progress.answer) > len(exchange.answer):
            exchange.answer = progress.answer

    @tellwire.on
    async def answered(self, state: Conversation, answered: Answered, cx: EntityContext) -> None:
        exchange, outcome = state.exchanges[answered.number], cx.outcome(str)
        if isinstance(outcome, GaveUp):
            exchange.status = "stopped" if outcome.is_cancelled else "failed"
        else:
            exchange.answer, exchange.status = outcome, "done"

    @tellwire.on
    async def stop(self, state: Conversation, _: Stop, cx: EntityContext) -> None:
        for exchange in state.exchanges:
            if exchange.status == "charging":
                exchange.status = "stopped"
            elif exchange.is_open and exchange.task:
                cx.cancel_task(exchange.task)


node.entities("conversation", readable=True)(Conversations())


@node.entities("budget", readable=True)
async def budget(state: Budget, _: Charge) -> bool:
    if state.answers == 0:
        return False
    state.answers -= 1
    return True


@node.task("answer", concurrency=16, timeout=900, max_attempts=30)
async def answer(job: Job) -> str:
    conversation, text = node.entity("conversation", job.conversation), ""
    async for token in node.group("generators").ask_stream(job.prompt, Token, timeout=None):
        text += token.text
        await conversation.send(Progress(job.number, text))
    return text
