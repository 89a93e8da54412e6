"""The language model. `StandIn` needs no API key and no download. A real client implements the same `Model`."""

import asyncio
import math
import re
import zlib
from collections.abc import AsyncIterator
from typing import Protocol

Vector = list[float]


class Model(Protocol):
    def embed(self, texts: list[str]) -> list[Vector]:
        """Return a unit vector for each text."""

    def generate(self, question: str, context: str, max_tokens: int) -> AsyncIterator[str]:
        """Yield the tokens of an answer."""


class StandIn:
    """Embeds a text as a hashed bag of words, and answers by quoting its context slowly."""

    def embed(self, texts: list[str]) -> list[Vector]:
        return [self._embed(text) for text in texts]

    def _embed(self, text: str) -> Vector:
        counts = [0.0] * 256
        for word in re.findall(r"\w+", text.lower()):
            counts[zlib.crc32(word.encode()) % len(counts)] += 1
        length = math.hypot(*counts) or 1
        return [count / length for count in counts]

    async def generate(self, question: str, context: str, max_tokens: int) -> AsyncIterator[str]:
        for word in context.split()[:max_tokens]:
            await asyncio.sleep(0.1)
            yield f"{word} "
