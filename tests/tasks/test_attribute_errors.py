"""The classes that give advice on missing attributes leave other attribute errors alone."""

from __future__ import annotations

import pytest

import rota


@pytest.fixture(params=["app", "task", "result", "queue", "async queue"])
def owner(request: pytest.FixtureRequest, app: rota.App) -> object:
    task = app.task(name="send")(lambda: None)
    queues = {"queue": app.store.queue(), "async queue": app.store.as_async().queue()}
    return {"app": app, "task": task, "result": task.enqueue(), **queues}[request.param]


def test_the_error_of_a_property_is_not_hidden(owner: object, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(type(owner), "region", property(lambda self: None.settings), raising=False)

    with pytest.raises(AttributeError, match="'NoneType' object has no attribute 'settings'"):
        _ = owner.region


def test_a_missing_attribute_gets_the_usual_error(owner: object) -> None:
    with pytest.raises(AttributeError, match=f"^'{type(owner).__name__}' object has no attribute 'region'$"):
        _ = owner.region
