"""The Valkey and Redis engine, built on redis-py."""

from rota.engines.valkey.engine import ValkeyEngine

__all__ = ["ValkeyEngine"]
