"""Passwords appear in no message, and in no variable that an error tracker would upload."""

from __future__ import annotations

import asyncio
import json
import random
import traceback
from collections.abc import Callable
from contextlib import closing
from typing import Any
from urllib.parse import quote

import pytest
from sentry_sdk.serializer import serialize
from sentry_sdk.utils import event_from_exception

import rota
from rota.utils.redaction import redact_text, redact_url, store_location
from support import postgres, valkey

MARKER = "hunter2"
# Nothing listens on port 1.
TEMPLATES = [
    "redis://{}@127.0.0.1:1",
    "redis://:{}@127.0.0.1:1/0",
    "rediss://shop:{}@127.0.0.1:1?prefix=shop:",
    "valkey+cluster://shop:{}@127.0.0.1:1",
    "redis+sentinel://127.0.0.1:1/primary?connect_timeout=0.01&sentinel_password={}",
    "redis+unix://:{}@/nowhere.sock",
    "redis://127.0.0.1:1?pass%77ord={}",
    "postgresql://shop:{}@127.0.0.1:1/shop",
    "postgresql://shop@127.0.0.1:1/shop?sslpassword={}",
    "postgresql://127.0.0.1:1/shop?listen_url=postgresql://shop:{}@db/shop",
    "postgresql://127.0.0.1:1/shop?unknown=1&listen_url=postgresql%3A%2F%2Fshop%3A{}%40db%2Fshop",
    "host=127.0.0.1 port=1 password={}",
    "sqlite:///nowhere/jobs.db?password={}",
    "amqp://{}@127.0.0.1",
    "shop:x{}@127.0.0.1",
]


def random_password(rng: random.Random) -> str:
    parts = [MARKER, *rng.choices([*"@:/?#&;=%'\"[],*\\é1", "%40", "x://", "pwd="], k=rng.randrange(4))]
    return "".join(rng.sample(parts, len(parts)))


@pytest.mark.parametrize("template", TEMPLATES)
def test_any_password_is_masked(template: str, seed: str) -> None:
    rng = random.Random(seed)
    for _ in range(500):
        password = random_password(rng)
        url = template.format(rng.choice([password, quote(password, safe="")]))
        if "://{}" in template and ":" in password:
            continue  # What precedes the colon is a user name.
        assert MARKER not in redact_url(url) + store_location(url), url
        assert "://" not in template or MARKER not in redact_text(f"rota stats --url '{url}' --json"), url


def report(error: BaseException) -> str:
    """Return what Sentry and a log would record, without the test's own frames."""
    event: Any = event_from_exception(error)[0]
    for value in event["exception"]["values"]:
        frames = value.get("stacktrace", {"frames": []})["frames"]
        frames[:] = [frame for frame in frames if frame["module"] != __name__]
    return json.dumps(serialize(event)) + "".join(traceback.format_exception(error))


async def open_async(url: str) -> None:
    await rota.aopen(url)


@pytest.mark.parametrize("template", TEMPLATES)
def test_a_failure_to_open_reveals_no_password(template: str, seed: str) -> None:
    rng = random.Random(seed)
    openers: list[Callable[[str], object]] = [
        rota.open,
        lambda url: rota.App(url).by_name("task").enqueue(),
        lambda url: asyncio.run(open_async(url)),
    ]
    for opener in openers:
        with pytest.raises((ValueError, rota.EngineUnavailable)) as caught:
            opener(template.format(quote(random_password(rng), safe="")))
        assert MARKER not in report(caught.value)


@pytest.mark.long
@pytest.mark.parametrize("kind", ["postgresql", "valkey"])
def test_an_outage_reveals_no_password(kind: str) -> None:
    with closing(postgres.Server() if kind == "postgresql" else valkey.Server()) as server:
        if isinstance(server, valkey.Server):
            server.execute("ACL", "SETUSER", "shop", "on", f">{MARKER}", "~*", "&*", "+@all")
            url, stop = server.url().replace("//", "//shop@"), server.crash
        else:
            url, stop = server.dsn(), server.stop
        with rota.open(url, password=MARKER, create=True, connect_timeout=1) as store:
            stop()
            for _ in range(2):
                with pytest.raises(rota.RotaError) as caught:
                    store.queue("mail").enqueue("job")
                assert MARKER not in report(caught.value)


@pytest.mark.parametrize("opener", [rota.open, rota.App])
def test_a_dict_of_settings_is_rejected_without_printing_its_password(opener: Callable[[Any], object]) -> None:
    with pytest.raises(TypeError, match="got dict") as caught:
        opener({"HOST": "db", "PASSWORD": MARKER})

    assert MARKER not in str(caught.value)
