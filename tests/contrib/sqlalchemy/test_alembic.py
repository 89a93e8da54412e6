"""The plugin that Alembic loads by itself."""

from __future__ import annotations

from importlib.metadata import entry_points
from types import ModuleType
from typing import Any

import pytest
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from sqlalchemy import MetaData, create_engine

from .shop import Shop


def autogenerate(connection: Any, **options: Any) -> set[str]:
    """Return the tables that a migration without models would touch."""
    context = MigrationContext.configure(connection, opts={"include_schemas": True, **options})
    upgrade: Any = produce_migrations(context, MetaData()).upgrade_ops
    return {operation.table_name for operation in upgrade.ops}


@pytest.mark.filterwarnings("ignore::sqlalchemy.exc.SAWarning")  # It cannot reflect every one of Rota's indexes.
@pytest.mark.parametrize("hidden", ["", "meta"])
def test_only_the_applications_tables_are_dropped(shop: Shop, hidden: str) -> None:
    def include_name(name: str | None, *_: object) -> bool:
        return (name or "main").removeprefix("rota_") != hidden

    with shop.engine.connect() as connection:
        for name in ("rota_shifts", "jobs"):
            connection.exec_driver_sql(f"CREATE TABLE {name} (id integer)")

        assert autogenerate(connection, include_name=include_name) == {"orders", "rota_shifts", "jobs"}


def test_a_database_without_a_store_is_left_to_alembic() -> None:
    engine = create_engine("sqlite://")
    with engine.connect() as connection:
        connection.exec_driver_sql("CREATE TABLE rota_jobs (id integer)")

        assert autogenerate(connection) == {"rota_jobs"}
    engine.dispose()


def test_every_version_of_alembic_can_load_the_entry_point() -> None:
    (entry_point,) = entry_points(group="alembic.plugins", name="alembic.autogenerate.rota")
    plugin = entry_point.load()

    assert isinstance(plugin, ModuleType)
    assert list(plugin) == [plugin]  # As 1.18.0 does.
