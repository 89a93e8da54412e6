"""Saving one checkpoint through an engine."""

from rota.engines.protocol import TransactionalQueueEngine
from rota.model.rows import Claim, NewCheckpoint


def save_checkpoint(engine: TransactionalQueueEngine, claim: Claim, name: str, value: str) -> bool:
    """Return whether the lease was valid."""
    return "lost" not in engine.save_checkpoints([NewCheckpoint(claim, name, value)])
