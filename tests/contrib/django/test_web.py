"""The dashboard as a Django view."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from support.wait import WAIT_TIMEOUT


@pytest.mark.long
def test_the_dashboard_works_behind_a_login(tmp_path: Path) -> None:
    """Under WSGI and ASGI. The site has users, so its settings differ from those of the other tests."""
    site = Path(__file__).with_name("web_site.py")
    done = subprocess.run(
        [sys.executable, site], cwd=tmp_path, capture_output=True, text=True, timeout=WAIT_TIMEOUT, check=False
    )
    assert done.stdout == "all pages as expected\n", done.stderr
