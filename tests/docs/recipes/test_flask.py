"""The recipes in the guide to Flask."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from flask_sqlalchemy import SQLAlchemy

from .helpers import Load, load_models


@pytest.fixture
def flask_shop(load: Load, tmp_path: Path) -> Iterator[Any]:
    """The Flask guide's application, with Flask-SQLAlchemy and the SQLAlchemy guide's model."""
    url = f"sqlite:///{tmp_path}/shop.db"
    load_models(load)
    shop = load("integrations/sqlalchemy.md", "# shop.py")
    shop.web.config["SQLALCHEMY_DATABASE_URI"] = url
    shop.db = SQLAlchemy(shop.web)
    shop.Base.metadata.create_all(shop.engine)
    with shop.tasks.testing(url) as shop.jobs:
        yield shop
    with shop.web.app_context():
        shop.db.engine.dispose()
    shop.engine.dispose()


def test_a_flask_view_must_enqueue_before_it_commits(flask_shop: Any, load: Load) -> None:
    shop = flask_shop
    load("integrations/sqlalchemy.md", "def place_order")

    with shop.web.app_context():
        shop.place_order(shop.db, shop.Order())
        assert shop.send_receipt.using(tx=shop.db.session).enqueue(2).id

    assert shop.jobs.enqueued() == [shop.send_receipt.item(1)]
