"""Applies pytest's treatment of deprecation warnings to subprocesses: they fail nothing, except with `-W error`."""

from __future__ import annotations

import os

import pytest


def tolerated_categories(config: pytest.Config) -> list[str]:
    """Return the names of the warning classes that this test run only shows."""
    if "error" in (config.getoption("pythonwarnings") or ()):
        return []
    return [rule.removeprefix("default::") for rule in config.getini("filterwarnings") if rule.startswith("default::")]


def hide_in_subprocesses(config: pytest.Config) -> None:
    """Keep them out of the output that tests compare. By default, Python prints every `FutureWarning`."""
    if rules := [f"ignore::{category}" for category in tolerated_categories(config)]:
        os.environ["PYTHONWARNINGS"] = ",".join([*rules, os.environ.get("PYTHONWARNINGS", "")]).rstrip(",")


def python_options(config: pytest.Config) -> list[str]:
    """Return the options that give a Python subprocess the same warning filters as the tests."""
    return ["-Werror", *(f"-Wdefault::{category}" for category in tolerated_categories(config))]
