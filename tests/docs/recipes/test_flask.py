"""The recipes in the guide to Flask."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.orm import sessionmaker

import rota
from support.wait import WAIT_TIMEOUT

from .helpers import Load, load_models, read_inline_code, read_statuses, run_to_the_end


@pytest.fixture
def flask_shop(load: Load, tmp_path: Path) -> Iterator[Any]:
    """The Flask guide's application, with Flask-SQLAlchemy and the SQLAlchemy guide's model."""
    url = f"sqlite:///{tmp_path}/shop.db"
    load_models(load)
    shop = load("integrations/flask.md", "# shop.py")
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
    load("integrations/flask.md", "def place_order")

    with shop.web.app_context():
        shop.place_order(shop.db, shop.Order())
        assert shop.send_receipt.using(tx=shop.db.session).enqueue(2).id

    assert shop.jobs.enqueued() == [shop.send_receipt.item(1)]


@pytest.mark.parametrize(("follows_advice", "statuses"), [(True, ["shipped", "shipped"]), (False, ["new", "shipped"])])
def test_a_parallel_flask_step_needs_its_own_context_to_survive_a_siblings_rollback(
    flask_shop: Any, follows_advice: bool, statuses: list[str]
) -> None:
    shop, session = flask_shop, flask_shop.db.session
    (advice,) = read_inline_code("integrations/flask.md", "with [^`]+:")
    context = advice.removeprefix("with ").removesuffix(":") if follows_advice else "nullcontext()"
    has_changed, has_rolled_back = threading.Event(), threading.Event()

    def ship_first() -> None:
        session.get_one(shop.Order, 1).status = "shipped"
        has_changed.set()
        assert has_rolled_back.wait(WAIT_TIMEOUT)
        session.commit()

    def ship_second() -> None:
        assert has_changed.wait(WAIT_TIMEOUT)
        session.get_one(shop.Order, 2).status = "shipped"
        if not has_rolled_back.is_set():
            session.rollback()
            has_rolled_back.set()
            raise ConnectionError("the warehouse is restarting")
        session.commit()

    def run_step(step: Callable[[], None]) -> None:
        with eval(context, {"web": shop.web, "nullcontext": nullcontext}):
            step()

    @shop.tasks.task(backoff=0)
    def ship_all() -> None:
        rota.current_job().parallel({step.__name__: partial(run_step, step) for step in (ship_first, ship_second)})

    with sessionmaker(shop.engine).begin() as setup:
        setup.add_all([shop.Order(), shop.Order()])
    ship_all.enqueue()
    run_to_the_end(shop.tasks, shop.jobs)

    assert (read_statuses(shop.engine), shop.jobs.records()) == (statuses, [])
