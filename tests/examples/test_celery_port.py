"""One Django project and test suite, with Celery and with Rota."""

from __future__ import annotations

import shutil
from collections.abc import Callable

import pytest

from .programs import Example


@pytest.mark.long
@pytest.mark.parametrize("library", ["rota", "celery"])
def test_the_same_call_sites_and_tests_pass(example: Callable[[str], Example], library: str) -> None:
    shop = example("celery_port")
    before = shop.folder / "before"
    changed = {path.relative_to(before).as_posix() for path in before.rglob("*.py")}
    assert changed == {"settings.py", "conftest.py", "shop/tasks.py"}
    if library == "celery":
        shutil.copytree(before, shop.folder, dirs_exist_ok=True)

    assert "5 passed" in shop.run("python -m pytest")
    assert not (shop.folder / "shop.db").exists()
