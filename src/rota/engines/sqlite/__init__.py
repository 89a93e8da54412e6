"""The SQLite engine: one database file, shared by any number of threads and processes.

Start with `sql/001_initial.sql` for the data model, then follow a job through `enqueue`, `claim` and `settle`.
Operations are plain functions that take a `Database`, and `connection` wraps each call in a transaction.
"""

from rota.engines.sqlite.engine import SqliteEngine
from rota.engines.sqlite.file import DatabaseFile

__all__ = ["DatabaseFile", "SqliteEngine"]
