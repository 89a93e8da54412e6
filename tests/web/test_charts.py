"""Chart geometry."""

from rota.web.charts import bar_chart


def test_layers_are_stacked() -> None:
    chart = bar_chart({"dead": [0, 5, None], "done": [0, 10, 18]})

    assert chart.maximum == 20
    assert chart.paths == {"dead": "M1.5 100v-25", "done": "M1.5 75v-50M2.5 100v-90"}


def test_single_failure_stays_visible() -> None:
    assert bar_chart({"dead": [1], "done": [199_999]}).paths == {"dead": "M0.5 100v-2", "done": "M0.5 98v-98"}


def test_chart_without_data_has_no_bars() -> None:
    assert bar_chart({"ready": [0, None]}).paths == {"ready": ""}
