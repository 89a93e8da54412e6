"""Runs tasks eagerly in every test."""

import pytest

from rota.contrib.django import app


@pytest.fixture(autouse=True)
def eager_tasks():
    with app.testing(eager=True):
        yield
