"""Adapters for the connections that applications pass as `tx=`, shared by the SQL engines.

An adapter executes statements through one database library. It never commits or rolls back.
"""

from rota.engines.base.adapters.connection import ConnectionAdapter
from rota.engines.base.adapters.detect import adapt, wrong_database_error
from rota.engines.base.adapters.sqlalchemy import AsyncSQLAlchemyAdapter

__all__ = ["AsyncSQLAlchemyAdapter", "ConnectionAdapter", "adapt", "wrong_database_error"]
