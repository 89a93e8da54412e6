"""Which of an app's settings follow it to another store. Contract: P3."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
import redis

import rota

POSTGRES, REDIS = "postgresql://db.invalid/shop", "redis://cache.invalid"


class Scrambled:
    def encode(self, value: Any) -> str:
        return json.dumps(value).encode().hex()

    def decode(self, text: str) -> Any:
        return json.loads(bytes.fromhex(text))


def opened(app: rota.App) -> rota.App:
    app.store.queues()
    return app


WAYS: dict[str, Callable[..., rota.App]] = {
    "keywords": lambda **options: rota.App(**options),
    "used": lambda **options: opened(rota.App("memory://", **options)),
    "open store": lambda **options: rota.App(rota.open("memory://", **options)),
    "bound": lambda **options: rota.App().bind("memory://", **options),
}


def stored_text(app: rota.App) -> str:
    """Return a new job's payload as the store has it."""

    class Raw:
        encode = decode = str

    job_id = app.by_name("send").enqueue(to="ada").id
    return app.store.queue("default", codec=Raw()).get_job(job_id).payload


def check_settings_apply(app: rota.App) -> None:
    assert Scrambled().decode(stored_text(app)) == {"to": "ada"}
    with pytest.raises(rota.PayloadTooLarge):
        app.by_name("send").enqueue(to="x" * 100)


@pytest.mark.parametrize("way", WAYS)
def test_payload_settings_follow_the_app(way: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    app = WAYS[way](codec=Scrambled(), max_payload_bytes=100)

    with app.testing():
        check_settings_apply(app)
    with closing(app.bind(f"sqlite:///{tmp_path}/jobs.db")):
        check_settings_apply(app)
    assert not caplog.records


def test_eager_mode_accepts_what_the_app_does() -> None:
    app, sizes = rota.App(codec=Scrambled(), max_payload_bytes=5_000_000), []
    count = app.task(lambda text: sizes.append(len(text)), name="count")

    with app.testing(eager=True, raises=True):
        count.enqueue("x" * 2_000_000)
    assert sizes == [2_000_000]


def test_bind_can_replace_the_codec() -> None:
    app = rota.App(codec=Scrambled()).bind("memory://", codec=None)

    assert stored_text(app) == '{"to":"ada"}'


def test_an_open_store_must_have_the_codec_if_it_is_durable(tmp_path: Path) -> None:
    app, url = rota.App("memory://", codec=Scrambled()), f"sqlite:///{tmp_path}/jobs.db"
    before = app.store

    with rota.open(url) as store:
        with pytest.raises(TypeError, match=r"lacks the app's codec, Scrambled: pass it to rota\.open"):
            app.bind(store)
        assert app.store is before
        app.bind(rota.open("memory://"))
        with pytest.raises(TypeError, match="lacks the app's codec"):
            app.bind(store)
        rota.App(max_payload_bytes=100).bind(store)
    with rota.open(url, codec=Scrambled(), max_payload_bytes=100) as store:
        check_settings_apply(app.bind(store))


@pytest.mark.parametrize(("url", "name"), [(POSTGRES, "schema"), (REDIS, "prefix"), (REDIS, "global_keyprefix")])
def test_a_dropped_namespace_is_refused(url: str, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ROTA_URL", url.replace("://", "://ada:hunter2@"))
    app = rota.App(url, **{name: "staging"})

    for _ in range(2):  # A refusal leaves the app as it was.
        with pytest.raises(ValueError, match=f"add {name}=staging to that URL") as refusal:
            app.bind(None)
    assert "hunter2" not in str(refusal.value)

    app.bind(f"{url}?{name}=staging")
    advised = re.search(r"add (\S+) to keep the jobs", str(refusal.value))[1]
    rota.App(url, **{name: "staging"}).bind(f"{url}?{advised}")


def test_a_dropped_prefix_is_refused_for_a_client() -> None:
    with pytest.raises(ValueError, match="prefix does not carry over to a Redis client"):
        rota.App(REDIS, prefix="staging").bind(redis.Redis.from_url(REDIS))


@pytest.mark.parametrize(
    ("own", "url", "options"),
    [
        ({}, POSTGRES, {}),
        ({"schema": None}, POSTGRES, {}),
        ({"schema": "rota"}, POSTGRES, {}),
        ({"schema": "staging"}, POSTGRES, {"schema": "staging"}),
        ({"schema": "staging"}, POSTGRES, {"schema": "rota"}),
        ({"schema": "staging"}, f"{POSTGRES}?schema=rota", {}),
        ({"schema": "staging"}, REDIS, {}),
        ({"schema": "staging"}, "sqlite:///unused.db", {}),
        ({"prefix": "staging"}, REDIS, {"global_keyprefix": "other"}),
        ({"prefix": "staging"}, f"{REDIS}?global_keyprefix=other", {}),
        ({"prefix": "staging"}, POSTGRES, {}),
        ({"prefix": "staging"}, "memory://", {}),
    ],
)
def test_a_deliberate_move_is_quiet(
    own: dict[str, Any], url: str, options: dict[str, Any], caplog: pytest.LogCaptureFixture
) -> None:
    rota.App(**own).bind(url, **options)

    assert not caplog.records


def test_a_test_is_quiet_about_the_namespace(caplog: pytest.LogCaptureFixture) -> None:
    app = rota.App(POSTGRES, schema="staging")
    with app.testing():
        app.bind(POSTGRES)

    assert not caplog.records
