"""Passes a workflow's stored values through the store's codec."""

from typing import Any

from rota.client.open_store import OpenStore
from rota.errors import PayloadError
from rota.model.checkpoints import label
from rota.serialization import codecs
from rota.tasks.workflows.definitions import ValueMismatch


def decode_stored(session: OpenStore, key: str, text: str) -> Any:
    """Decode a value of the checkpoint `key`. If that fails, another release's codec may have the right key."""
    try:
        return codecs.decode(session.checkpoint_codec, text)
    except PayloadError as error:
        problem = f"the stored value of {label(key)} cannot be read ({error}): deploy a codec that decodes it"
        raise ValueMismatch(problem, key) from None
