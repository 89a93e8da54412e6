"""The PostgreSQL engine, built on psycopg 3 and psycopg_pool."""

from rota.engines.postgres.engine import PostgresEngine

__all__ = ["PostgresEngine"]
