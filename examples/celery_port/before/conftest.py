"""Runs tasks eagerly in every test."""

import pytest
from shop.tasks import app


@pytest.fixture(autouse=True)
def eager_tasks():
    app.conf.task_always_eager = True
