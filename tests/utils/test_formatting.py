"""The formatters that the CLI and the dashboard share."""

import pytest

from rota.utils.formatting import format_duration, format_percent, format_relative, format_time, pluralize

NOW = 1_700_000_000


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(None, "–"), (0, "0s"), (0.0004, "0.4ms"), (0.9999, "1s"), (90, "90s"), (2_820, "47m"), (172_800, "2d")],
)
def test_duration(seconds: float | None, text: str) -> None:
    assert format_duration(seconds) == text


def test_pluralize() -> None:
    assert pluralize(1, "job") == "1 job"
    assert pluralize(2, "batch") == "2 batches"
    assert pluralize(10_000, "job", capped=True) == "10,000+ jobs"


def test_percent_never_rounds_to_all_or_nothing() -> None:
    assert [format_percent(x) for x in (0, 0.00001, 0.025, 0.99999, 1)] == ["0%", "<0.1%", "2.5%", ">99.9%", "100%"]


def test_relative_time() -> None:
    assert [format_relative(NOW + offset, NOW) for offset in (-180, 0.2, 20)] == ["3m ago", "now", "in 20s"]


def test_time_has_a_date_unless_it_is_today() -> None:
    assert format_time(NOW, NOW) == "22:13:20"
    assert format_time(NOW, NOW + 86_400, seconds=False) == "2023-11-14 22:13"
    assert format_time(4e12) == "the distant future"
