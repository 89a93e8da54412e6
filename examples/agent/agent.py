"""A chat agent. Each customer has at most one conversation, which is a workflow that ends when it falls idle."""

import itertools
import math
import os
from dataclasses import dataclass
from typing import Annotated

from models import MAX_ANSWER_TOKENS, generate
from pydantic import Field

import rota

IDLE_SECONDS = 600
# Each turn replays the earlier ones and sends them to the model, so a long conversation makes way for a new one.
MAX_TURNS = 50

app = rota.App(os.environ.get("ROTA_URL", "sqlite:///agent.db"))
# Short leases, so that a customer does not wait long after a crash.
app.queue("conversations", visibility=5)
app.queue("deliveries", ordered=True, visibility=5)


@dataclass
class Message:
    id: str
    text: Annotated[str, Field(max_length=1_000)]


messages = rota.Inbox("messages", Message)


@app.task(queue="deliveries", max_attempts=math.inf, backoff=lambda attempt, error: min(attempt, 10), keep_done=600)
def deliver(customer: str, message: Message) -> None:
    """Hand a message to the customer's conversation, and start one if there is none.

    One transaction does both and acks this job, so a crash cannot deliver the message to a second conversation.
    """
    with app.store.transaction() as tx:
        conversation = converse.using(group=customer, unique_key=conversation_key(customer), tx=tx).enqueue()
        if not conversation.send(messages, message, key=message.id, tx=tx):
            raise rota.Snooze(1)  # That conversation has closed its inbox, and is about to free its key.
        rota.current_job().ack(tx=tx)


def conversation_key(customer: str) -> str:
    return f"conversation-{customer}"


@app.task(queue="conversations", inbox=messages, keep_done=86_400)
async def converse() -> list[str]:
    """Answer the messages in order, and return the transcript."""
    job, history = rota.current_job(), []
    for turn in itertools.count():
        message = await job.areceive(messages, timeout=IDLE_SECONDS if turn < MAX_TURNS else 0)
        if message is None:  # The timeout has closed the inbox, so no message is left in it.
            break
        history.append(message.text)
        history.append(await answer(turn, message, history))
        # Until the answer is stored, a crash replaces it. So only a step of its own can announce it as final.
        await job.astep(f"end {turn}", announce_end, message)
    return history


async def answer(turn: int, message: Message, history: list[str]) -> str:
    """Ask the large model, and fall back on the small one. Every call is charged to the customer's quota."""
    job = rota.current_job()
    quota, estimate = f"tokens:{job.group}", count_tokens(*history) + MAX_ANSWER_TOKENS
    with job.step_options(spend={quota: estimate}, timeout=5, backoff=0.5):
        try:
            with job.step_options(max_attempts=2):
                return await job.astep(f"large {turn}", ask, "large", message, history, quota)
        except rota.StepFailed:
            return await job.astep(f"small {turn}", ask, "small", message, history, quota)


async def ask(model: str, message: Message, history: list[str], quota: str) -> str:
    job, tokens = rota.current_job(), []
    job.emit({"message": message.id, "event": "start", "model": model})
    async for token in generate(model, history):
        job.emit({"message": message.id, "event": "token", "text": token})
        tokens.append(token)
    await job.aspend(quota, len(tokens) - MAX_ANSWER_TOKENS, wait=False)  # Refund the rest of the estimate.
    return "".join(tokens).strip()


async def announce_end(message: Message) -> None:
    rota.current_job().emit({"message": message.id, "event": "end"})


def count_tokens(*texts: str) -> int:
    return sum(len(text.split()) for text in texts)
