"""Adapters for the connections that applications pass as `tx=`, shared by the SQL engines.

An adapter executes statements through one database library. It never commits or rolls back.
"""

from rota.engines.base.adapters.connection import CallerConnection, CallersTransaction
from rota.engines.base.adapters.detect import recognise, wrong_engine
from rota.engines.base.adapters.sqlalchemy import AsyncAlchemyConnection

__all__ = ["AsyncAlchemyConnection", "CallerConnection", "CallersTransaction", "recognise", "wrong_engine"]
