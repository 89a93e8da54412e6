"""A stand-in for encryption."""

from __future__ import annotations

import json
from typing import Any


class Sealed:
    """A codec whose output is a JSON object too, so that nothing in the text gives it away."""

    def encode(self, obj: Any) -> str:
        return json.dumps({"sealed": json.dumps(obj).encode().hex()})

    def decode(self, text: str) -> Any:
        return json.loads(bytes.fromhex(json.loads(text)["sealed"]))
