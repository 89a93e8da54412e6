"""The image template in a container that was not given `ROTA_URL`."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

import rota

DOCKERFILE = Path(__file__).parents[2] / "deploy" / "Dockerfile"


def test_producer_fails_instead_of_filling_a_local_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [line for line in DOCKERFILE.read_text().splitlines() if line.startswith("ENV ")]
    variables = dict(word.split("=", 1) for line in lines for word in shlex.split(line)[1:])
    monkeypatch.setenv("ROTA_URL", variables["ROTA_URL"])
    monkeypatch.chdir(tmp_path)

    with pytest.raises(ValueError, match="ROTA_URL"):
        rota.App().by_name("report").enqueue()
    assert not list(tmp_path.iterdir())
