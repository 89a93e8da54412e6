"""Oversized values are refused before they are copied, and wrong ones at their first wrong item."""

from __future__ import annotations

import base64
import itertools
import json
import sys
import zlib
from collections import deque
from collections.abc import Callable, Iterable
from typing import Annotated, Any

import pydantic
import pytest

import rota
from rota.serialization.tags import untag
from support.memory import MIB, at_most


def task_of(annotation: Any, **options: Any) -> Any:
    def take(value: Any) -> None: ...

    take.__annotations__["value"] = annotation
    return rota.App("memory://", **options).task(take, name="take")


def repeated() -> list[Any]:
    """Return a few small objects that make 20 MB of JSON."""
    return [["x" * 1000] * 100] * 200


class Zip:
    def encode(self, obj: Any) -> str:
        return base64.b64encode(zlib.compress(json.dumps(obj).encode())).decode()

    def decode(self, text: str) -> Any:
        return json.loads(zlib.decompress(base64.b64decode(text)))


class Numbers(pydantic.BaseModel):
    values: list[int]


WRITERS: dict[str, Callable[[], Callable[[Any], object]]] = {
    "task": lambda: task_of(list[Any]).enqueue,
    "item": lambda: task_of(Any).item,
    "by name": lambda: lambda value: rota.App("memory://").by_name("take").enqueue(value=value),
    "queue": lambda: rota.open("memory://").queue("q").enqueue,
    "typed queue": lambda: rota.open("memory://").queue("q", codec=rota.TypedCodec(list[Any])).enqueue,
    "signal": lambda: lambda value: task_of(int).enqueue(1).send(rota.Signal("data", list[Any]), value),
}


@pytest.mark.parametrize("writer", WRITERS)
@pytest.mark.parametrize("make", [repeated, lambda: [1] * 3_000_000], ids=["repeated", "long"])
def test_oversized_value_is_refused_without_a_copy(writer: str, make: Callable[[], Any]) -> None:
    write, value = WRITERS[writer](), make()
    write([1])
    with at_most(3 * MIB), pytest.raises(rota.PayloadTooLarge, match="max_payload_bytes is 1048576"):
        write(value)


@pytest.mark.parametrize("use", ["result", "step", "emit"])
def test_job_does_not_copy_an_oversized_value(use: str) -> None:
    app = rota.App("memory://")

    @app.task(max_attempts=1, keep_done=60)
    def produce(is_large: bool) -> list[Any]:
        value = repeated() if is_large else []
        if use == "step":
            rota.current_job().step("load", lambda: value)
        elif use == "emit":
            rota.current_job().emit(value)
        return value

    produce.enqueue(False)
    app.drain()
    result = produce.enqueue(True)
    with at_most(10 * MIB):
        app.drain(raises=False)
    assert "1048576" in result.record().last_error


@pytest.mark.parametrize("annotation", [Any, list[int], Iterable[int]])
def test_iterator_is_refused_unread(annotation: Any) -> None:
    numbers = itertools.islice(itertools.count(), 1000)
    with pytest.raises(TypeError, match="value: islice would arrive as list"):
        task_of(annotation).enqueue(numbers)
    assert next(numbers) == 0


def test_validation_stops_at_the_first_wrong_item() -> None:
    seen: list[object] = []
    task = task_of(list[Annotated[int, pydantic.BeforeValidator(lambda item: seen.append(item) or item)]])
    with pytest.raises(TypeError, match=r"value\[0\]: Input should be a valid integer, got str"):
        task.enqueue(["a"] * 100)
    assert seen == ["a"]


def test_many_wrong_items_in_a_model_take_little_memory() -> None:
    codec, text = rota.TypedCodec(Numbers), json.dumps({"values": ["a"] * 30_000})
    with at_most(8 * MIB), pytest.raises(rota.PayloadError, match=r"values\[0\]: Input should be a valid integer"):
        codec.decode(text)


def test_codec_may_compress_a_value_below_the_limit() -> None:
    rows = ["x" * 1000] * 20_000
    assert task_of(list[str], codec=Zip()).enqueue(rows).record().payload == {"value": rows}
    with pytest.raises(rota.PayloadTooLarge):
        task_of(list[str], codec=Zip()).enqueue(rows * 6)


def test_subclass_of_a_codec_may_compress() -> None:
    class Zipped(Zip, rota.JsonCodec): ...

    assert rota.open("memory://", codec=Zipped()).queue("q").enqueue(["x" * 1000] * 3000)


def test_custom_serializer_may_shrink_a_value() -> None:
    padding = Annotated[str, pydantic.PlainSerializer(len), pydantic.BeforeValidator(lambda size: " " * size)]
    assert task_of(padding).item(" " * 2 * MIB).payload == {"value": 2 * MIB}


def test_large_default_is_not_charged() -> None:
    class Prompt(pydantic.BaseModel):
        text: str = "x" * 2 * MIB

    assert task_of(Prompt).enqueue(Prompt()).record().payload == {"value": {}}


def test_raised_limit_applies_before_the_store_is_open() -> None:
    assert task_of(list[str], max_payload_bytes=4 * MIB).item(["x" * 3 * MIB])


def test_dict_tag_with_colliding_keys_is_malformed() -> None:
    pairs = [[number * sys.hash_info.modulus, 0] for number in range(101)]
    assert len(untag({"__dict__": pairs[:100]})) == 100
    assert len(untag({"__dict__": [[number, 0] for number in range(1000)]})) == 1000
    with pytest.raises(TypeError, match="the __dict__ tag is malformed"):
        task_of(Any).enqueue(dict(pairs))


def test_deque_that_would_lose_its_maxlen_is_refused() -> None:
    with pytest.raises(TypeError, match="value: the deque would lose its maxlen of 3"):
        task_of(deque[int]).enqueue(deque([1], maxlen=3))
    assert task_of(deque[int]).item(deque([1])).payload == {"value": [1]}


def test_validator_may_restore_a_maxlen() -> None:
    window = Annotated[deque[int], pydantic.AfterValidator(lambda items: deque(items, maxlen=3))]
    assert task_of(window).item(deque([1], maxlen=3)).payload == {"value": [1]}
