"""The caller's own connections (X4), of any library that both SQL engines accept.

Each library has a class that says how to run a statement, where the driver's own connection is, and how to find out
about the commit. Nothing here begins, commits or rolls back a transaction.
"""

from rota.engines.base.adapters.connection import CallerConnection, CallersTransaction
from rota.engines.base.adapters.detect import recognise, wrong_engine
from rota.engines.base.adapters.sqlalchemy import AsyncAlchemyConnection

__all__ = ["AsyncAlchemyConnection", "CallerConnection", "CallersTransaction", "recognise", "wrong_engine"]
