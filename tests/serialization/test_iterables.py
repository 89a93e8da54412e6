"""A nested `Iterable` is stored as a list, as the message types of LLM libraries require. Contract: P6."""

# Annotations must be evaluated eagerly here, for the generated types.

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import date
from itertools import product
from typing import Annotated, Any, Generic, Literal, NotRequired, TypeVar

import pydantic
import pytest
from typing_extensions import TypedDict

import rota

T = TypeVar("T")


class Text(TypedDict):
    type: Literal["text"]
    text: str


class ToolResult(TypedDict):
    type: Literal["tool_result"]
    content: str | Iterable[Text]


class Message(TypedDict):
    role: str
    content: str | Iterable[Text | ToolResult]
    tool_calls: NotRequired[Iterable[dict[str, object]]]


class Envelope(TypedDict, Generic[T]):
    body: T


@dataclass
class Box(Generic[T]):
    content: T


HELLO = Text(type="text", text="hello")

# Each of these nests an annotation and its value one level deeper. `many` is `Iterable` or `list`.
NESTINGS = [
    lambda many, kind, value: (many[kind], [value, value]),
    lambda many, kind, value: (str | many[kind], [value]),
    lambda many, kind, value: (many[kind] | str, "text"),
    lambda many, kind, value: (Annotated[many[kind], pydantic.Field(min_length=1)], [value]),
    lambda many, kind, value: (tuple[kind, kind], (value, value)),  # pydantic moves a repeated type to its definitions.
    lambda many, kind, value: (dict[str, kind], {"key": value}),
    lambda many, kind, value: (kind | None, value),
    lambda many, kind, value: (Envelope[kind], {"body": value}),
    lambda many, kind, value: (Box[kind], Box(value)),
]


@pytest.fixture
def chat() -> Any:
    app = rota.App("memory://")

    @app.task
    def chat(messages: list[Message]) -> list[Message]:
        return messages

    with app.testing(eager=True):
        yield chat


@pytest.mark.parametrize(
    "members",
    [
        {"content": "hello"},
        {"content": []},
        {"content": [HELLO, {"type": "tool_result", "content": [HELLO]}, {"type": "tool_result", "content": "done"}]},
        {"content": "", "tool_calls": [{"name": "book", "day": date(2030, 1, 31)}]},
    ],
    ids=["text", "no parts", "nested parts", "tagged values"],
)
def test_a_message_is_an_argument_and_a_result(chat: Any, members: dict[str, Any]) -> None:
    messages = [{"role": "user", **members}]

    assert chat.enqueue(messages).get(wait=0) == messages


@pytest.mark.parametrize("parts", [(HELLO,), iter([HELLO])], ids=["tuple", "iterator"])
def test_other_iterables_must_be_converted_to_a_list(chat: Any, parts: Iterable[Text]) -> None:
    with pytest.raises(TypeError, match=r"messages\[0\].content: \w+ would arrive as list: convert it to list"):
        chat.enqueue([{"role": "user", "content": parts}])


def test_items_are_validated(chat: Any) -> None:
    with pytest.raises(TypeError, match=r"messages\[0\].tool_calls\[0\]: .* got int"):
        chat.enqueue([{"role": "user", "content": "hello", "tool_calls": [7]}])


@pytest.mark.parametrize(("numbers", "message"), [([], "at least 1 item"), ([1, 2, 3], "at most 2 items")])
def test_length_limits_apply(numbers: list[int], message: str) -> None:
    codec = rota.TypedCodec(dict[str, Annotated[Iterable[int], pydantic.Field(min_length=1, max_length=2)]])

    assert codec.decode(codec.encode({"numbers": [1, 2]})) == {"numbers": [1, 2]}
    with pytest.raises(rota.PayloadError, match=message):
        codec.encode({"numbers": numbers})


def test_an_iterable_is_stored_like_a_list_wherever_it_is_nested() -> None:
    for nestings in product(NESTINGS, repeat=2):
        texts = []
        for many in (Iterable, list):
            kind, value = many[date], [date(2030, 1, 31)]
            for nesting in nestings:
                kind, value = nesting(many, kind, value)
            codec = rota.TypedCodec(kind)
            texts.append(codec.encode(value))

            assert codec.decode(texts[-1]) == value, kind
        assert texts[0] == texts[1], kind


class Model(pydantic.BaseModel):
    numbers: Iterable[int]


@pydantic.dataclasses.dataclass
class PydanticDataclass:
    numbers: Iterable[int]


@pytest.mark.parametrize("kind", [Model, PydanticDataclass])
def test_an_iterable_in_a_pydantic_class_is_refused(kind: type) -> None:
    with pytest.raises(rota.PayloadError, match="numbers"):
        rota.TypedCodec(kind).encode(kind(numbers=[1, 2]))
