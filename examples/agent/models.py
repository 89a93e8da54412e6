"""Mock language models, which need no API key and no download. Replace `generate` with a real client's call."""

import asyncio
from collections.abc import AsyncIterator

MAX_ANSWER_TOKENS = 40


async def generate(model: str, history: list[str]) -> AsyncIterator[str]:
    """Yield the tokens of an answer to the last of a conversation's texts. Here, a token is a word."""
    question = history[-1]
    if model == "large" and "overload" in question:
        raise ConnectionError("the large model is overloaded")
    if model == "large" and "hang" in question:
        await asyncio.sleep(3600)
    answer = f"This is turn {len(history) // 2 + 1}, and you said: {question}"
    for word in answer.split()[:MAX_ANSWER_TOKENS]:
        await asyncio.sleep(0.1)
        yield f"{word} "
