"""Validation of names, headers and notifications. Contract: P4."""

from __future__ import annotations

import re
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rota.utils import validation

valid_names = st.text(st.characters(exclude_categories=("Cc", "Cs")), min_size=1, max_size=255)


@pytest.mark.long
@given(valid_names)
def test_printable_text_is_a_valid_name(value: str) -> None:
    assert validation.name(value, "queue name") == value


@pytest.mark.long
@given(st.characters(categories=("Cc", "Cs")), st.text(max_size=5), st.text(max_size=5))
def test_control_characters_and_surrogates_are_rejected(bad: str, before: str, after: str) -> None:
    with pytest.raises(ValueError, match="group_id"):
        validation.name(before + bad + after, "group_id")


@pytest.mark.parametrize("value", ["", "x" * 256, "é" * 256, "a\0b", "\n", "tab\t", "\x7f", "\x85", "\ud800"])
def test_error_names_the_violated_rule(value: str) -> None:
    with pytest.raises(ValueError, match=r"key must (not be empty|have at most 255|not contain)"):
        validation.name(value, "unique_key")


def test_length_limit_counts_characters() -> None:
    assert validation.name("😀" * 255, "x") == "😀" * 255


@pytest.mark.parametrize("value", [None, 1, b"x", ["x"], True])
def test_names_must_be_strings(value: Any) -> None:
    with pytest.raises(TypeError, match="worker_id must be a str"):
        validation.name(value, "worker_id")


def test_str_subclass_becomes_a_plain_string() -> None:
    """For enum members, `str()` differs from the value."""

    class Loud(str):
        def __str__(self) -> str:
            return "something else"

    (header,) = (validation.headers({"a": Loud("quiet")}) or {}).values()
    for result in (validation.name(Loud("quiet"), "x"), header, validation.channel_payload(Loud("quiet"))):
        assert type(result) is str
        assert result == "quiet"


@pytest.mark.parametrize("value", ["'; DROP TABLE jobs; --", "MyQueue", "%s {0} $1", "a b", "é", "e\u0301", "\u00a0"])
def test_special_characters_are_allowed(value: str) -> None:
    assert validation.name(value, "x") == value


def test_headers_are_copied() -> None:
    original = {"trace": "1\n2", "": ""}
    with pytest.raises(ValueError, match="header name"):
        validation.headers(original)
    del original[""]
    copy = validation.headers(original)
    assert copy == original
    assert copy is not original
    assert validation.headers(None) is None
    assert validation.headers({}) is None


@pytest.mark.parametrize(
    ("value", "error"),
    [
        ({"a": 1}, TypeError),
        ({1: "a"}, TypeError),
        ({"a": "\0"}, ValueError),
        ({"a": "\ud800"}, ValueError),
        ([], TypeError),
        ([("a", "b")], TypeError),
        ("ab", TypeError),
        ("", TypeError),
    ],
)
def test_invalid_headers_are_rejected(value: Any, error: type[Exception]) -> None:
    with pytest.raises(error):
        validation.headers(value)


def test_channel_payload_is_storable_text() -> None:
    assert validation.channel_payload(None) is None
    for value in ("\0", "\udc00"):
        with pytest.raises(ValueError, match="payload"):
            validation.channel_payload(value)
    with pytest.raises(TypeError):
        validation.channel_payload(b"x")  # type: ignore[arg-type]


def test_generated_worker_ids_are_valid_and_unique() -> None:
    worker_ids = {validation.new_worker_id() for _ in range(100)}
    assert len(worker_ids) == 100
    for value in worker_ids:
        assert validation.name(value, "worker_id") == value
        assert re.fullmatch(r".+-\d+-[0-9a-f]{8}", value)
