"""The SQLAlchemy guide's filter keeps Alembic away from Rota's tables."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import sqlalchemy
from alembic.autogenerate import produce_migrations
from alembic.migration import MigrationContext
from alembic.operations import Operations

import rota

GUIDE = Path(__file__).parents[2] / "docs/integrations/sqlalchemy.md"


def test_autogenerate_drops_only_the_applications_tables(tmp_path: Path) -> None:
    namespace: dict[str, Any] = {}
    exec(re.findall(r"```python\n(def include_name.*?)```", GUIDE.read_text(), re.DOTALL)[0], namespace)
    url = f"sqlite:///{tmp_path}/shop.db"
    with rota.open(url) as store:
        for order in range(3):
            store.queue("default").enqueue(order, delay=60)

    engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE obsolete (id integer)")
        options = {"include_name": namespace["include_name"], "include_schemas": True}
        options["autogenerate_plugins"] = ["alembic.autogenerate.*", "~alembic.autogenerate.rota"]
        context = MigrationContext.configure(connection, opts=options)
        upgrade: Any = produce_migrations(context, sqlalchemy.MetaData()).upgrade_ops
        assert [operation.table_name for operation in upgrade.ops] == ["obsolete"]
        Operations(context).invoke(upgrade.ops[0])

    with rota.open(url) as store:
        assert len(store.queue("default").jobs()) == 3
    assert not namespace["include_name"]("rota", "schema", {})
